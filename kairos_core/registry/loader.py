"""Loads plugins one by one: imports each, checks its hooks, and calls them. One plugin's error affects no other.

An error becomes the reason in the plugin's record, and none of that plugin's providers is registered.
"""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from email.parser import HeaderParser
from functools import lru_cache
from importlib.metadata import Distribution, EntryPoint
lazy from difflib import get_close_matches

import pluggy

from kairos_core import hookspecs
from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.failures import FailedPlugin, describe_failure
from kairos_core.registry.providers import FOR_COMMANDS, Kind, Misuse, Provider, Registrar, can_join, sentence

logger = logging.getLogger(__name__)

SLOW_LOAD = 20.0
"""Seconds after which a plugin that is still loading is named. A large library takes several on a small machine."""

GROUP = "kairos.plugins"
DISABLED = "named in p2p.plugins.disabled"
ESSENTIAL = "essential, so p2p.plugins.disabled does not apply"
_HOOKS = {kind.hook: kind for kind in Kind}
_MARK = f"{hookspecs.PROJECT}_impl"


@dataclass(frozen=True, slots=True)
class Record:
    """One row of `kairos plugins list`. It describes a provider or, if a plugin has no providers, the plugin itself.

    `state` is loaded, failed, refused (by the plugin itself) or disabled (by the configuration), and `reason` explains
    it. `kind` is the kind of the provider; it is empty if the plugin failed before its hooks were found.
    """

    kind: str
    name: str
    plugin: str
    distribution: str
    version: str
    state: str
    reason: str = ""

    @property
    def failure(self) -> str:
        """The message for a record whose state is failed."""
        return str(FailedPlugin(plugin=self.plugin, distribution=self.distribution, reason=self.reason))


class Loader:
    """Loads plugins, and collects their providers and the result of loading each.

    `disabled` names plugins and distributions, which are not imported. `disabled_providers` names single providers.
    """

    def __init__(self, disabled: Collection[str], disabled_providers: Collection[str] = ()) -> None:
        self._disabled = {plain(name) for name in disabled}
        self._disabled_providers = {plain(name) for name in disabled_providers}
        self._manager = pluggy.PluginManager(hookspecs.PROJECT)
        self._manager.add_hookspecs(hookspecs)
        self.records: list[Record] = []
        self.offers: list[Provider] = []
        self.failures: list[FailedPlugin] = []

    def load(self, point: EntryPoint, *, is_essential: bool = False) -> None:
        """Load one plugin. Any exception, even SystemExit, is caught and recorded as the reason for its failure."""
        distribution, version, name = origin(point)
        record = Record("", name, name, distribution, version, "loaded")
        if self._disabled & {plain(name), plain(distribution)}:
            if not is_essential:
                self.records.append(replace(record, state="disabled", reason=DISABLED))
                return
            record = replace(record, reason=ESSENTIAL)
        kinds: list[Kind] = []
        try:
            _check_version(point)
            with _named_if_slow(distribution):
                plugin = point.load()
                kinds += checked_hooks(plugin)
                offers = self._offers_of(plugin, kinds, Registrar(distribution, version))
        except (Exception, SystemExit) as error:
            state, reason = _outcome(error)
            failure = describe_failure(point, distribution, reason, has_refused=state == "refused")
            if failure.built_in_name and failure.built_in_name in self._disabled_providers:
                state = "disabled"
                reason = DISABLED
            else:
                self.failures.append(replace(failure, kinds=frozenset(kinds) or failure.kinds))
            self.records.append(replace(record, kind=", ".join(kinds), state=state, reason=reason))
        else:
            for offer in offers:
                self._add(offer, replace(record, kind=offer.kind.value, name=offer.name))
            if not offers:
                self.records.append(replace(record, kind=", ".join(kinds), reason="offers nothing"))

    def _add(self, offer: Provider, record: Record) -> None:
        """Record a provider, and offer it unless it is disabled."""
        name = plain(offer.name)
        if name in self._disabled_providers:
            if offer.kind in FOR_COMMANDS:
                record = replace(record, reason="a command, so p2p.plugins.disabled does not apply")
            elif offer.essential:
                record = replace(record, reason=ESSENTIAL)
            else:
                record = replace(record, state="disabled", reason=DISABLED)
        elif name in self._disabled and not record.reason:
            record = replace(record, reason="this name in p2p.plugins.disabled means another plugin")
        self.records.append(record)
        if record.state == "loaded":
            self.offers.append(offer)

    def _offers_of(self, plugin: object, kinds: Sequence[Kind], registrar: Registrar) -> list[Provider]:
        self._manager.register(plugin)
        try:
            for kind in kinds:
                others = [other for other in self._manager.get_plugins() if other is not plugin]
                call = self._manager.subset_hook_caller(kind.hook, others)
                call(register=registrar.for_kind(kind))
            self._check_sections(registrar.offers)
        except BaseException:
            self._manager.unregister(plugin)
            raise
        return registrar.offers

    def _check_sections(self, offers: Sequence[Provider]) -> None:
        taken = {section: offer for offer in self.offers for section in offer.sections}
        for offer in offers:
            for section, model in offer.sections.items():
                holder = taken.setdefault(section, offer)
                others = {each.sections[section] for each in self.offers if section in each.sections} - {model}
                if holder.sections[section] is not model and not can_join(section, [*others, model]):
                    raise Misuse(
                        f"the section {section} of the configuration is already read by the "
                        f"{holder.kind.noun} {holder.name!r} of {holder.distribution}"
                    )


@contextmanager
def _named_if_slow(distribution: str) -> Iterator[None]:
    """Log a warning if a third party's code hangs in the block. Python cannot safely interrupt it."""
    message = "the plugin %s is still loading after %.0f s. If it hangs, upgrade or uninstall it"
    timer = threading.Timer(SLOW_LOAD, logger.warning, (message, distribution, SLOW_LOAD))
    if not is_own(distribution):
        timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _check_version(point: EntryPoint) -> None:
    """Raise Misuse if a third-party plugin declares that it needs a newer Kairos."""
    if point.dist is None or is_own(origin(point)[0]):
        return
    if any(plain(each).startswith("kairos-core") for each in point.dist.requires or ()):
        from kairos_core.registry.requirements import why_incompatible  # noqa: PLC0415 - few agents need it

        if reason := why_incompatible(point.dist):
            raise Misuse(reason)


def _outcome(error: BaseException) -> tuple[str, str]:
    if isinstance(error, PluginError):
        return "refused", str(error)
    return "failed", str(error) if isinstance(error, Misuse) else sentence(error)


def checked_hooks(plugin: object) -> list[Kind]:
    """Return the provider kinds whose hooks a plugin implements. Raises Misuse for an invalid hook."""
    kinds = set()
    for name in dir(plugin):
        # Static look-up, so that no property of the plugin runs.
        function = inspect.getattr_static(plugin, name, None)
        function = getattr(function, "__func__", function)
        if not inspect.isfunction(function):
            continue
        options = getattr(function, _MARK, None)
        if isinstance(options, dict):
            hook = options.get("specname") or name
            if hook in _HOOKS or not options.get("optionalhook"):  # an optional hook may be one of a later Kairos
                kinds.add(_checked_hook(hook, getattr(plugin, name)))
        elif name in _HOOKS:
            raise Misuse(f"{name} is not marked as a hook: put @hookimpl of kairos_core above it")
    return [kind for kind in Kind if kind in kinds]


def _checked_hook(name: str, function: object) -> Kind:
    if name not in _HOOKS:
        near = get_close_matches(name, _HOOKS, n=1)
        advice = f"did you mean {near[0]}?" if near else f"the hooks are {', '.join(_HOOKS)}"
        raise Misuse(f"no hook is called {name}: {advice}")
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise Misuse(f"{name} is async, but hooks are plain functions: they only register providers")
    if inspect.isgeneratorfunction(function):
        raise Misuse(f"{name} yields, but hooks are plain functions that call register")
    assert callable(function)
    names = list(inspect.signature(function).parameters)
    if names not in ([], ["register"]):
        raise Misuse(f"{name} takes ({', '.join(names)}), but its only argument is called register")
    return _HOOKS[name]


def origin(point: EntryPoint) -> tuple[str, str, str]:
    """Return a plugin's distribution, version and name. It sorts plugins alike on every machine."""
    if point.dist is None:
        return "?", "?", point.name
    return *_name_and_version(point.dist), point.name


@lru_cache(maxsize=64)
def _name_and_version(distribution: Distribution) -> tuple[str, str]:
    """Parse only the headers of a distribution's metadata; `Distribution.metadata` would parse the README too."""
    text = distribution.read_text("METADATA")
    fields = HeaderParser().parsestr(text.partition("\n\n")[0]) if text else distribution.metadata.json
    return str(fields.get("name") or "?"), str(fields.get("version") or "?")


def plain(name: str) -> str:
    """Normalize a name as package indexes do: kairos-net-vpn equals kairos_net_vpn (PEP 503)."""
    return name.lower().replace("_", "-").replace(".", "-")
