"""The registry of installed plugins and their providers. Load order never decides which provider a node uses."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import replace
from importlib.metadata import EntryPoint, entry_points
from typing import TYPE_CHECKING

from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import OWN_PLUGINS, is_own
from kairos_core.registry.failures import FailedPlugin
from kairos_core.registry.loader import ESSENTIAL, GROUP, Loader, Record, origin, plain
from kairos_core.registry.providers import FOR_COMMANDS, Kind, Model, Provider, joined_model

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.interfaces import Engine

__all__ = ["load_engine"]

_IRREPLACEABLE = (Kind.ENGINE, Kind.TRANSPORT)


class PluginRegistry:
    """The installed plugins and their providers.

    Installing a plugin cannot silently replace another. A provider of Kairos' own plugins keeps its name. If two other
    plugins register the same name, neither is used: `offers` omits the name, and `get` raises an error that names both.

    `failures` has the plugins that could not be loaded.
    In the result of `without_disabled`, `turned_off` has the providers that `p2p.plugins.disabled` has removed.
    """

    def __init__(
        self,
        records: Iterable[Record],
        offers: Iterable[Provider],
        warnings: Sequence[str] = (),
        *,
        failures: Iterable[FailedPlugin] = (),
    ) -> None:
        self._registered = tuple(offers)
        built_in = {(offer.kind, offer.name) for offer in self._registered if is_own(offer.distribution)}
        self._offers: dict[tuple[str, str], list[Provider]] = {}
        for offer in self._registered:
            if is_own(offer.distribution) or (offer.kind, offer.name) not in built_in:
                self._offers.setdefault((offer.kind, offer.name), []).append(offer)
        self.failures = tuple(failures)
        self.records = tuple(self._with_conflict(record) for record in records)
        self.warnings = tuple(warnings)
        self.mistakes: tuple[str, ...] = ()
        self.turned_off: tuple[Provider, ...] = ()
        self._disabled: tuple[str, ...] = ()

    def offers(self, kind: str) -> dict[str, Provider]:
        """Return the providers of a kind, keyed and sorted by name."""
        named = {name: offers for (of, name), offers in self._offers.items() if of == kind}
        return {name: offers[0] for name, offers in sorted(named.items()) if len(offers) == 1}

    def duplicates(self, kind: str) -> list[Provider]:
        """Return the providers of a kind that are not used because they have the same name."""
        return [offer for (of, _), offers in self._offers.items() if of == kind and len(offers) > 1 for offer in offers]

    def sections(self) -> Mapping[str, Model]:
        """Return the settings models by the section of the configuration that they read."""
        found: dict[str, list[Model]] = {}
        for offer in self._registered:
            for section, model in offer.sections.items():
                if model not in found.setdefault(section, []):
                    found[section].append(model)
        return {section: joined_model(models) for section, models in found.items()}

    def get(self, kind: str, name: str) -> Provider:
        """Return the provider with this name. If there is none, raise a PluginError that lists the installed ones."""
        offers = self._offers.get((kind, name), [])
        of = Kind(kind)
        for failure in self.failures:  # another plugin's provider of that name must not take over
            if of in (*_IRREPLACEABLE, Kind.NETWORK) and of in failure.kinds and failure.built_in_name == name:
                raise PluginError(failure.why_needed(of))
        if len(offers) == 1:
            return offers[0]
        if offers:
            raise PluginError(
                f"the plugins {_both(offers)} both offer the {of.noun} {name!r}, so neither is used. Uninstall one of "
                "them, or name it in p2p.plugins.disabled."
            )
        if self.is_turned_off(kind, name):
            raise PluginError(
                f"the {of.noun} {name!r} is chosen in {of.setting}, but p2p.plugins.disabled turns it off. Change one "
                "of the two settings."
            )
        raise PluginError(
            f"no {of.noun} is called {name!r}; installed: {', '.join(self.offers(kind)) or 'none'}."
            f"{self._why_missing(of, name)} Install the plugin that offers it, or set {of.setting} to one of the "
            "installed names."
        )

    def is_turned_off(self, kind: str, name: str) -> bool:
        """Return True if `p2p.plugins.disabled` has removed this provider."""
        return any(offer.kind == kind and offer.name == name for offer in self.turned_off)

    def choose(self, kind: str, wanted: str | None, default: str | None) -> Provider | None:
        """Return the configured provider. If none is configured, return the default or else the only installed one.

        Returns None if none is installed or named. Raises PluginError for an unknown or duplicate name, and if several
        are installed but none is named. An engine or a transport never replaces one whose plugin has failed.
        """
        if wanted is not None:
            return self.get(kind, wanted)
        if default is not None and (kind, default) in self._offers:
            return self.get(kind, default)
        offers = self.offers(kind)
        of = Kind(kind)
        if of in _IRREPLACEABLE:
            for failure in self.failures:
                if of in failure.kinds or (not offers and failure.may_offer(of) and not failure.has_refused):
                    raise PluginError(failure.why_needed(of))
            if duplicates := self.duplicates(of):
                return self.get(kind, duplicates[0].name)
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
        """Load the plugins again, without what `p2p.plugins.disabled` names. A plugin with an essential job stays.

        Its `mistakes` have each name that is misspelt or cannot be turned off, and its `warnings` each absent one.
        """
        if config is None or config.p2p is None or config.p2p.plugins.disabled in ((), self._disabled):
            return self
        disabled = config.p2p.plugins.disabled
        jobs = {(job.kind.value, job.name) for job in self.offers(Kind.JOB).values() if job.essential}
        loaded = (each for each in self.records if each.state == "loaded")
        essential = {(each.distribution, each.plugin) for each in loaded if (each.kind, each.name) in jobs}
        rest = load_plugins(disabled, essential=essential)
        rest._disabled = disabled
        rest.turned_off = tuple(offers[0] for key, offers in self._offers.items() if key not in rest._offers)
        # `rest` cannot tell: it has not imported the disabled plugins, whose providers may be named too.
        mistakes = {name: self._why_ineffective(name, rest) for name in disabled}
        absent = (name for name in disabled if not mistakes[name] and not self._named(name))
        rest.mistakes = tuple(filter(None, mistakes.values()))
        rest.warnings = tuple(_not_installed(name, self.records) for name in absent)
        return rest

    def _named(self, name: str) -> list[Record]:
        """Return the records that a name in `p2p.plugins.disabled` stands for."""
        named = [each for each in self.records if plain(name) in (plain(each.plugin), plain(each.distribution))]
        return named or [each for each in self.records if plain(name) == plain(each.name)]

    def _why_ineffective(self, name: str, rest: PluginRegistry) -> str:
        """Return a sentence if a name in `p2p.plugins.disabled` is misspelt, or cannot be turned off; otherwise ""."""
        named = self._named(name)
        if not named:
            meant = _meant_by(name, self.records)
            return meant and f"p2p.plugins.disabled names {name!r}, which is not installed; did you mean {meant}?"
        of_agent = [each for each in named if each.kind not in FOR_COMMANDS]
        if not of_agent:
            return (
                f"p2p.plugins.disabled names {name!r}, which is a command or has only commands. Commands do not read "
                "this setting, so it has no effect. Remove the name."
            )
        kept = {(each.plugin, each.kind, each.name) for each in rest.records if each.reason == ESSENTIAL}
        if all((each.plugin, each.kind, each.name) in kept for each in of_agent):
            return f"p2p.plugins.disabled names {name!r}, which is essential, so it stays on. Remove the name."
        return ""

    def _with_conflict(self, record: Record) -> Record:
        offers = self._offers.get((record.kind, record.name), [])
        if record.state != "loaded" or not offers:
            return record
        if len(offers) > 1:
            reason = f"{_both(offers)} both offer this name, so neither is used"
        elif offers[0].distribution != record.distribution:
            reason = (
                f"the {offers[0].kind.noun} {record.name!r} is built in, so that of {record.distribution} is not used"
            )
        else:
            return record
        return replace(record, state="failed", reason=reason)

    def _why_missing(self, kind: Kind, name: str) -> str:
        """Return a hint for a "provider not found" error, if the provider probably belongs to an unloaded plugin."""
        for record in self.records:
            if record.state != "loaded" and name in (record.name, record.name.partition("_")[2]):
                return f" The plugin {record.plugin!r} has the state {record.state}: {record.reason.rstrip('.')}."
        return "".join(f" Note that {failure}." for failure in self.failures if failure.may_offer(kind))


def load_plugins(
    disabled: Sequence[str] = (),
    found: Iterable[EntryPoint] | None = None,
    *,
    essential: Container[tuple[str, str]] = (),
) -> PluginRegistry:
    """Load all installed plugins except the disabled ones. A plugin that fails is recorded; no error is raised.

    `disabled` has names of plugins (as in their entry points), distributions or providers. `found` narrows what is
    loaded; by default it is every entry point of the group `kairos.plugins`. `essential` has the distribution and
    name of each plugin that cannot be disabled.
    """
    points = sorted(entry_points(group=GROUP) if found is None else found, key=origin)
    points.sort(key=lambda point: not is_own(origin(point)[0]))  # the first plugin to claim a section keeps it
    plugins = {plain(name) for point in points for name in (point.name, origin(point)[0])}
    # The name of a plugin never means a provider, so another plugin can replace it with a provider of that name.
    providers = [name for name in disabled if plain(name) not in plugins]
    loader = Loader(disabled, providers)
    for point in points:
        loader.load(point, is_essential=(origin(point)[0], point.name) in essential)
    listed = {plain(record.name) for record in loader.records}
    warnings = [_not_installed(name, loader.records) for name in providers if plain(name) not in listed]
    return PluginRegistry(loader.records, loader.offers, warnings, failures=loader.failures)


def _not_installed(name: str, records: Sequence[Record]) -> str:
    from difflib import get_close_matches  # noqa: PLC0415 - only a mistake needs it

    known = sorted({each for record in records for each in (record.name, record.plugin, record.distribution)})
    near = get_close_matches(name, known, n=1, cutoff=0.7)
    advice = f"; did you mean {near[0]}?" if near else ". To see the names, run: kairos plugins list"
    return f"p2p.plugins.disabled names {name!r}, which is not installed{advice}"


def _meant_by(name: str, records: Sequence[Record]) -> str:
    """Return the installed name of which `name` is a misspelling, or "". Other machines may have further plugins."""
    from difflib import get_close_matches  # noqa: PLC0415 - only a mistake needs it

    word = plain(name).removeprefix("kairos-")
    if word in map(plain, OWN_PLUGINS):
        return ""
    names = sorted({each for record in records for each in (record.name, record.plugin, record.distribution)})
    known = {plain(each).removeprefix("kairos-"): each for each in names}
    swapped = [each for each in known if sorted(each) == sorted(word)]  # a short name, such as "dth", is not close
    similar = swapped or get_close_matches(word, known, n=1, cutoff=0.8)
    return known[similar[0]] if similar else ""


def load_engine(name: str) -> Engine:
    """Return an installed engine with default settings, for a command that needs its `upgrader`. Raises PluginError."""
    engine: Engine = load_plugins().get(Kind.ENGINE, name).create()
    return engine


def _both(offers: Sequence[Provider]) -> str:
    return " and ".join(dict.fromkeys(f"{offer.distribution} {offer.version}" for offer in offers))
