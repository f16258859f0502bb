"""The registry of installed plugins and their providers. Load order never decides which provider a node uses."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from importlib.metadata import EntryPoint, entry_points
from typing import TYPE_CHECKING

from kairos_core.errors import PluginError
from kairos_core.registry.loader import GROUP, Loader, Record, origin, plain
from kairos_core.registry.providers import Kind, Model, Provider, joined_model

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.interfaces import Engine

__all__ = ["GROUP", "Kind", "PluginRegistry", "Provider", "Record", "load_engine", "load_plugins"]


class PluginRegistry:
    """The installed plugins and their providers.

    If two plugins register the same name, neither is used: `offers` omits the name, and `get` raises an error that
    names both. So installing a plugin cannot silently replace another.
    """

    def __init__(self, records: Iterable[Record], offers: Iterable[Provider], warnings: Sequence[str] = ()) -> None:
        self._offers: dict[tuple[str, str], list[Provider]] = {}
        for offer in offers:
            self._offers.setdefault((offer.kind, offer.name), []).append(offer)
        self.records = tuple(self._with_conflict(record) for record in records)
        self.warnings = tuple(warnings)

    def offers(self, kind: str) -> dict[str, Provider]:
        """Return the providers of a kind, keyed and sorted by name."""
        named = {name: offers for (of, name), offers in self._offers.items() if of == kind}
        return {name: offers[0] for name, offers in sorted(named.items()) if len(offers) == 1}

    def sections(self) -> Mapping[str, Model]:
        """Return the settings models by the section of the configuration that they read."""
        found: dict[str, list[Model]] = {}
        for offer in (offer for offers in self._offers.values() for offer in offers):
            for section, model in offer.sections.items():
                if model not in found.setdefault(section, []):
                    found[section].append(model)
        return {section: joined_model(models) for section, models in found.items()}

    def get(self, kind: str, name: str) -> Provider:
        """Return the provider with this name. If there is none, raise a PluginError that lists the installed ones."""
        offers = self._offers.get((kind, name), [])
        of = Kind(kind)
        if len(offers) == 1:
            return offers[0]
        if offers:
            raise PluginError(
                f"the plugins {_both(offers)} both offer the {of.noun} {name!r}, so neither is used. Uninstall one of "
                "them, or name it in p2p.plugins.disabled."
            )
        raise PluginError(
            f"no {of.noun} is called {name!r}; installed: {', '.join(self.offers(kind)) or 'none'}."
            f"{self._why_missing(name)} Install the plugin that offers it, or set {of.setting} to one of the "
            "installed names."
        )

    def choose(self, kind: str, wanted: str | None, default: str | None) -> Provider | None:
        """Return the configured provider. If none is configured, return the default or else the only installed one.

        Returns None if none is installed or named. Raises PluginError for an unknown or duplicate name, and if several
        are installed but none is named.
        """
        if wanted is not None:
            return self.get(kind, wanted)
        if default is not None and (kind, default) in self._offers:
            return self.get(kind, default)
        offers = self.offers(kind)
        of = Kind(kind)
        if len(offers) > 1:
            raise PluginError(
                f"the configuration does not say which {of.noun} to use; installed: {', '.join(offers)}. "
                f"Set {of.setting} to one of them."
            )
        return next(iter(offers.values()), None)

    def select(self, kind: str, wanted: Sequence[str] | None) -> tuple[Provider, ...]:
        """Return the named providers in the given order; None selects all. Raises the same errors as `get`."""
        if wanted is None:
            return tuple(self.offers(kind).values())
        return tuple(self.get(kind, name) for name in dict.fromkeys(wanted))

    def without_disabled(self, config: Config | None) -> PluginRegistry:
        """Load the plugins again, without those in `p2p.plugins.disabled`. A plugin with an essential job stays."""
        if config is None or config.p2p is None or not config.p2p.plugins.disabled:
            return self
        jobs = {(job.kind.value, job.name) for job in self.offers(Kind.JOB).values() if job.essential}
        essential = {(each.distribution, each.plugin) for each in self.records if (each.kind, each.name) in jobs}
        return load_plugins(config.p2p.plugins.disabled, essential=essential)

    def _with_conflict(self, record: Record) -> Record:
        offers = self._offers.get((record.kind, record.name), [])
        if record.state != "loaded" or len(offers) < 2:
            return record
        reason = f"{_both(offers)} both offer this name, so neither is used"
        return replace(record, state="failed", reason=reason)

    def _why_missing(self, name: str) -> str:
        """Return a hint for a "provider not found" error, if the provider probably belongs to an unloaded plugin."""
        for record in self.records:
            if record.state != "loaded" and name in (record.name, record.name.partition("_")[2]):
                return f" The plugin {record.plugin!r} has the state {record.state}: {record.reason.rstrip('.')}."
        return ""


def load_plugins(
    disabled: Sequence[str] = (),
    found: Iterable[EntryPoint] | None = None,
    *,
    essential: Container[tuple[str, str]] = (),
) -> PluginRegistry:
    """Load all installed plugins except the disabled ones. A plugin that fails is recorded; no error is raised.

    `disabled` has names of plugins (as in their entry points) or of distributions. `found` narrows what is
    loaded; by default it is every entry point of the group `kairos.plugins`. `essential` has the distribution and
    name of each plugin that cannot be disabled.
    """
    points = sorted(entry_points(group=GROUP) if found is None else found, key=origin)
    loader = Loader(disabled)
    for point in points:
        loader.load(point, is_essential=(origin(point)[0], point.name) in essential)
    known = {plain(name) for point in points for name in (point.name, origin(point)[0])}
    installed = ", ".join(sorted({point.name for point in points})) or "none"
    warnings = [
        f"p2p.plugins.disabled names {name!r}, which is not installed; installed: {installed}"
        for name in disabled
        if plain(name) not in known
    ]
    return PluginRegistry(loader.records, loader.offers, warnings)


def load_engine(name: str) -> Engine:
    """Return an installed engine with default settings, for a command that needs its `upgrader`. Raises PluginError."""
    engine: Engine = load_plugins().get(Kind.ENGINE, name).create()
    return engine


def _both(offers: Sequence[Provider]) -> str:
    return " and ".join(dict.fromkeys(f"{offer.distribution} {offer.version}" for offer in offers))
