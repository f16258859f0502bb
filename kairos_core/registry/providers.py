"""Defines providers (the implementations that plugins register), their kinds, and the `register` function."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Any, Unpack, cast

import click

from kairos_core.errors import ConfigError, KairosError, PluginError
from kairos_core.hookspecs import Feature, Traits
from kairos_core.interfaces import Discovery, Engine, LedgerStore, Network, Transport
from kairos_core.interfaces.extension import Extension
from kairos_core.interfaces.job import Job
from kairos_core.interfaces.loss import LossHandler
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.settings import Settings, joined, settings_fields

if TYPE_CHECKING:
    from pydantic import BaseModel

type Model = "type[Settings] | type[BaseModel]"
"""The class of a configuration section: derived from Settings, or from pydantic, which costs an agent 15 MB."""

_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}")
_COMMAND_NAME = re.compile(rf"(cluster\.)?{_NAME.pattern}")
_JOB_NAME = re.compile(rf"{_NAME.pattern}|p2p\.vpn\.firewall")
_SERVICE = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]*")
_SECTION = re.compile(r"[a-z0-9][a-z0-9_-]*(\.[a-z0-9][a-z0-9_-]*)*")


class Kind(StrEnum):
    """The kinds of providers that a plugin can register. The hook of each is `register_KIND`."""

    DISCOVERY = "discovery"
    TRANSPORT = "transport"
    LEDGER_STORE = "ledger_store"
    NETWORK = "network"
    ENGINE = "engine"
    JOB = "job"
    PEER_SERVICE = "peer_service"
    ROUTES = "routes"
    COMMANDS = "commands"
    ACTIONS = "actions"
    LOSS_HANDLER = "loss_handler"
    EXTENSION = "extension"

    @property
    def hook(self) -> str:
        return f"register_{self.value}"

    @property
    def noun(self) -> str:
        """The word that messages use for a provider of this kind."""
        nouns = {"commands": "command", "routes": "route list", "actions": "action list"}
        return nouns.get(self.value, self.value.replace("_", " "))

    @property
    def setting(self) -> str:
        """The setting that controls which providers of this kind a node uses."""
        keys = {"ledger_store": "store", "network": "networks", "job": "jobs"}
        keys |= {"peer_service": "disabled", "routes": "disabled", "actions": "disabled"}
        return "p2p.plugins." + keys.get(self.value, self.value)


FOR_COMMANDS = (Kind.COMMANDS, Kind.LOSS_HANDLER, Kind.EXTENSION)
"""The kinds that run in commands, which do not read the configuration."""

_TYPES: Mapping[Kind, type] = {
    Kind.DISCOVERY: Discovery,
    Kind.TRANSPORT: Transport,
    Kind.LEDGER_STORE: LedgerStore,
    Kind.NETWORK: Network,
    Kind.ENGINE: Engine,
    Kind.JOB: Job,
    Kind.PEER_SERVICE: PeerService,
    Kind.ROUTES: Sequence,
    Kind.COMMANDS: click.Command,
    Kind.ACTIONS: Sequence,
    Kind.LOSS_HANDLER: LossHandler,
    Kind.EXTENSION: Extension,
}

_FEATURES: Mapping[Kind, tuple[Feature, ...]] = {
    Kind.NETWORK: ("overlay", "elastic-ip"),
    Kind.DISCOVERY: ("global-discovery", "relaying", "port-mapping"),
    Kind.JOB: ("dns",),
}


@dataclass(frozen=True, slots=True)
class Provider:
    """An implementation, such as a transport or an engine, that a plugin has registered under a name."""

    kind: Kind
    name: str
    factory: Callable[..., Any] = field(repr=False)
    sections: Mapping[str, Model]  # the settings models by the section that each reads, in order
    distribution: str
    version: str
    feature: Feature | None = None
    services: tuple[str, ...] = ()
    needs_root: bool = True
    essential: bool = False
    declares_root: bool = False  # the plugin has given `needs_root`

    def create(self, settings: Mapping[str, object] | None = None, **extra: Any) -> Any:
        """Create the provider by calling its factory with its settings and `extra` arguments, such as a directory.

        A section that is not configured gets the defaults of its model. Raises ConfigError if a required setting is
        missing, PluginError if the factory fails or returns the wrong type.
        """
        arguments = [self._section_of(section, settings or {}) for section in self.sections]
        try:
            provider = self.factory(*arguments, **extra)
        except KairosError:
            raise
        except (Exception, SystemExit) as error:
            raise self._creation_error(sentence(error)) from error
        if not isinstance(provider, _TYPES[self.kind]):
            raise PluginError(
                f"the {self.kind.noun} {self.name!r} of {self.distribution} {self.version} returned a "
                f"{type(provider).__name__}, expected a kairos_core {_TYPES[self.kind].__name__}. "
                f"Report it to its authors."
            )
        return provider

    def _creation_error(self, reason: str) -> PluginError:
        return PluginError(
            f"the {self.kind.noun} {self.name!r} cannot be created: {reason}. "
            f"Report it to the authors of {self.distribution} {self.version}."
        )

    def _section_of(self, section: str, settings: Mapping[str, object]) -> object:
        given = settings.get(section)
        if isinstance(given, PluginError):  # see `parse_with_plugins`
            raise self._creation_error(str(given))
        if given is not None:
            return given
        model = self.sections[section]
        if missing := _required(model):
            raise ConfigError(
                f"the {self.kind.noun} {self.name!r} needs {section}.{missing[0]}, which is not configured. Set it, "
                f"or turn the plugin off in {self.kind.setting}."
            )
        try:
            return model()
        except ValueError as error:
            raise ConfigError(
                f"the {self.kind.noun} {self.name!r} needs the section {section}: {sentence(error)}. Set it, or turn "
                f"the plugin off in {self.kind.setting}."
            ) from None


def can_join(section: str, models: Sequence[Model]) -> bool:
    """Return True if several plugins may read the same configuration section.

    Only the section `p2p` can be shared, and only if the plugins use different keys.
    """
    if section != "p2p" or not all(issubclass(model, Settings) for model in models):
        return False
    names = [field.name for model in models for field in settings_fields(cast("type[Settings]", model))]
    return len(names) == len(set(names))


def joined_model(models: Sequence[Model]) -> Model:
    """Return one settings model that combines all plugins' models for a configuration section (see `can_join`)."""
    return models[0] if len(models) == 1 else joined(cast("Any", tuple(models)))


def _required(model: Model) -> list[str]:
    if issubclass(model, Settings):
        return model.required()
    return [field.alias or name for name, field in model.model_fields.items() if field.is_required()]


class Registrar:
    """Collects the providers that one plugin registers. `for_kind()` returns the `register` function for each hook."""

    def __init__(self, distribution: str, version: str) -> None:
        self._origin = distribution, version
        self.offers: list[Provider] = []

    def for_kind(self, kind: Kind) -> Callable[..., None]:
        """Return the `register` function for one hook (see `kairos_core.hookspecs.Register`). It may raise Misuse."""

        def register(
            name: str,
            factory: Callable[..., Any],
            *,
            settings: Model | Mapping[str, Model] | None = None,
            section: str | None = None,
            **traits: Unpack[Traits],
        ) -> None:
            self._check(kind, name, factory)
            feature, services = _checked_traits(kind, traits)
            sections = _sections(settings, section)
            needs_root = traits.get("needs_root", True)
            essential = traits.get("essential", False)
            offer = Provider(kind, name, factory, sections, *self._origin, feature, services)
            declares_root = "needs_root" in traits
            self.offers.append(replace(offer, needs_root=needs_root, essential=essential, declares_root=declares_root))

        return register

    def _check(self, kind: Kind, name: str, factory: object) -> None:
        pattern = {Kind.COMMANDS: _COMMAND_NAME, Kind.JOB: _JOB_NAME}.get(kind, _NAME)
        if not (isinstance(name, str) and pattern.fullmatch(name)):
            raise Misuse(f"{kind.hook} offers the name {name!r}; a name has lower-case letters, digits, - and _")
        if not callable(factory):
            raise Misuse(f"{kind.hook} offers {name!r} with a {type(factory).__name__} that cannot be called")
        if any(offer.kind == kind and offer.name == name for offer in self.offers):
            raise Misuse(f"{kind.hook} offers {name!r} twice")


class Misuse(Exception):
    """A plugin breaks the rules of the hooks; the message is the reason shown in `kairos plugins list`."""


def _checked_traits(kind: Kind, traits: Traits) -> tuple[Feature | None, tuple[str, ...]]:
    if unknown := traits.keys() - Traits.__optional_keys__:
        raise Misuse(f"register has no keyword {min(unknown)!r}; the plugin may need a newer kairos-core")
    if traits.get("essential") and kind is not Kind.JOB:
        raise Misuse(f"{kind.hook} declares essential=True, but only a job can be essential")
    feature = traits.get("feature")
    names = traits.get("services", ())
    known = _FEATURES.get(kind, ())
    if feature is not None and feature not in known:
        raise Misuse(f"{kind.hook} declares the feature {feature!r}; its features are: {', '.join(known) or 'none'}")
    if isinstance(names, str) or not all(isinstance(name, str) and _SERVICE.fullmatch(name) for name in names):
        raise Misuse(f"services must be a list of names such as ['example-agent'], not {names!r}")
    return feature, tuple(names)


def _sections(settings: Model | Mapping[str, Model] | None, section: str | None) -> Mapping[str, Model]:
    if isinstance(settings, Mapping):
        if section is not None:
            raise Misuse(f"section {section!r} cannot be combined with settings that name their sections")
        named = dict(settings)
    else:
        named = {section: settings} if section is not None and settings is not None else {}
        if settings is None and section is not None:
            raise Misuse(f"section {section!r} has no settings model")
        _check_model(settings or Settings)
    for path, model in named.items():
        if not (isinstance(path, str) and _SECTION.fullmatch(path)):
            raise Misuse(f"section {path!r} is not a path such as 'p2p.example'")
        _check_model(model)
    return named


def _check_model(model: object) -> None:
    if not (isinstance(model, type) and (issubclass(model, Settings) or _is_pydantic(model))):
        raise Misuse(f"settings must be a class derived from pydantic.BaseModel or kairos_core.Settings, not {model!r}")


def _is_pydantic(model: type) -> bool:
    """Return True if a class is a pydantic model, without importing pydantic."""
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(model, pydantic.BaseModel)


def sentence(error: BaseException) -> str:
    """Return an error in one line: its type and the first line of its message, at most 200 characters."""
    lines = str(error).strip().splitlines()
    return f"{type(error).__name__}: {lines[0]}"[:200] if lines else type(error).__name__
