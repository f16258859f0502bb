"""Parses a configuration that may have settings for plugins that are broken, or that only other machines have."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kairos_core.config import Config
from kairos_core.config.key_paths import Sections
from kairos_core.config.parse import UnknownKey, parse_config, rewritten
from kairos_core.config.warnings import ENGINE_BLOCKS
from kairos_core.errors import ConfigError, PluginError
from kairos_core.registry.failures import FailedPlugin
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.registry.selection import selected_names

Documents = Sequence[tuple[str, str]]


def parse_with_plugins(documents: Documents, plugins: PluginRegistry, *, allow_missing: bool = False) -> Config:
    """Parse cloud-config files. The settings of a plugin that cannot be loaded only cause a warning.

    With `allow_missing`, so do the settings of plugins that are not installed. A misspelt key is always an error.
    If a plugin's model crashes, its value in `Config.settings` is a PluginError. Raises ConfigError.
    """
    config = _parse(documents, plugins, allow_missing=allow_missing)
    enabled = plugins.without_disabled(config)
    mistakes = (*enabled.mistakes, *_unused_engines(config, enabled))
    return replace(config, warnings=(*config.warnings, *mistakes), mistakes=(*config.mistakes, *mistakes))


def _unused_engines(config: Config, plugins: PluginRegistry) -> list[str]:
    """Return a sentence for each third party's engine that is enabled, but not used. `parse_config` knows ours."""
    offers = plugins.offers(Kind.ENGINE)
    enabled = {
        section: offer.name
        for offer in offers.values()
        for section in offer.sections
        if getattr(config.settings.get(section), "enabled", None) is True
    }
    engines = sorted(set(enabled.values()))
    if all(engine in ENGINE_BLOCKS for engine in engines):
        return []
    if config.p2p is None:
        several = f"{' and '.join(engines)} are enabled, but a machine runs only one of them. Disable the others."
        return [several] if len(engines) > 1 else []
    try:
        names = selected_names(Kind.ENGINE, config, config.p2p, plugins)
    except PluginError:  # the agent reports that itself
        return []
    used = {section for name in names for section in offers[name].sections}
    return [
        f"{section}.enabled is true, but the engine is {', '.join(names)}. Set p2p.plugins.engine: {engine}"
        for section, engine in enabled.items()
        if section not in used and engine not in ENGINE_BLOCKS
    ]


def _parse(documents: Documents, plugins: PluginRegistry, *, allow_missing: bool) -> Config:
    sections = _sections(documents, plugins)
    crashed: dict[str, PluginError] = {}

    def excuse(key: UnknownKey) -> str:
        if key.path in crashed:
            return str(crashed[key.path])
        if owners := _possible_owners(key, plugins.failures):
            return "; ".join(map(str, owners))
        return "no installed plugin reads it" if allow_missing and key.may_be_of_plugin else ""

    try:
        return parse_config(documents, sections, excuse=excuse)
    except ConfigError as error:
        if not plugins.failures:
            raise
        raise ConfigError("\n".join(map(str, (error, *plugins.failures)))) from None
    except Exception:
        crashed.update(_crashing_sections(documents, sections))
        if not crashed:
            raise
    working = {section: model for section, model in sections.items() if section not in crashed}
    config = parse_config(documents, working, excuse=excuse)
    return replace(config, settings={**config.settings, **crashed})


def _sections(documents: Documents, plugins: PluginRegistry) -> Sections:
    """Return the plugins' models. A plugin whose section is taken gets it if the files disable the other plugin."""
    disabled = rewritten(documents, {}).root.at(("p2p", "plugins", "disabled")) if plugins.failures else None
    if disabled is None or not isinstance(disabled.value, list):
        return plugins.sections()
    remaining = load_plugins([each.text or "" for each in disabled.value])
    return {**plugins.sections(), **{path: model for path, model in remaining.sections().items() if path != "p2p"}}


def _possible_owners(key: UnknownKey, failures: Sequence[FailedPlugin]) -> Sequence[FailedPlugin]:
    """Return the failed plugins that may read a key."""
    if key.enables_engine:  # if it were ignored, the node would run another engine
        return ()
    if named := [each for each in failures if key.path in each.strings]:
        return named
    if key.is_misspelt:
        return ()
    parent = key.path.rpartition(".")[0]
    return [each for each in failures if parent in each.strings or (parent and key.may_be_of_plugin)]


def _crashing_sections(documents: Documents, sections: Sections) -> dict[str, PluginError]:
    crashed = {}
    for section, model in sections.items():
        try:
            parse_config(documents, {section: model})
        except ConfigError:
            continue
        except Exception as error:
            name = f"{model.__module__}.{model.__name__}"
            # The message is left out, because it may quote a secret setting.
            crashed[section] = PluginError(f"the settings class {name} raised {type(error).__name__}")
    return crashed
