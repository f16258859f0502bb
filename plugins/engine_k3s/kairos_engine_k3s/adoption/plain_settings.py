"""Decides with which settings k3s runs after a hand-back, and which installer command keeps them. Changes nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from kairos_engine_k3s.adoption import worker_token
from kairos_engine_k3s.adoption.computed_flags import ComputedFlags, constants_among
from kairos_engine_k3s.adoption.first_command import InstallerCommand, read_first_command
from kairos_engine_k3s.adoption.installation import VARIABLES, Installation
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.translation import Addresses
from kairos_engine_k3s.adoption.unit import UNITS, read_unit
from kairos_engine_k3s.arguments import ADDING, take_secrets
from kairos_engine_k3s.launch import AGENT_TOKEN, HOME
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

_MOVED = f"{HOME.settings}/from-kairos"
"""The directory for the certificates and the registries that k3s has read from Kairos' state directory."""

_OF_AGENTS = ("data-dir", "debug", "lb-server-port", "resolv-conf", "selinux", "server", "token", "token-file")
"""The flags with a variable that `k3s agent` has too. It does not start if its configuration has a server's flag."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlainSettings:
    """The `flags` and `variables` that k3s needs besides its configuration files, and the `command` that upgrades it.

    `now` is the k3s that Kairos runs. `reason` says why the command is not the owner's first one, or is "".
    `has_first_command` is True if the owner has installed this role. `constants` have addresses that Kairos has
    chosen.
    """

    now: Installation
    flags: Sequence[Argument] = field(repr=False)
    variables: Mapping[str, str] = field(repr=False)
    command: InstallerCommand
    reason: str
    has_first_command: bool
    constants: Sequence[str]

    @property
    def added_variables(self) -> dict[str, str]:
        """The variables that the command lacks, or gives another value. Kairos repeats a proxy's in lower case."""
        _, secrets = take_secrets(self.command.flags)
        given = {name.upper(): value for name, value in self.command.variables.items()} | secrets
        return {name: value for name, value in self.variables.items() if given.get(name.upper()) != value}


def plain_settings(service: str, record: Record | None, disk: Disk) -> PlainSettings:
    """Return the settings for the k3s that Kairos runs as this service. Blocks. Raises EngineError."""
    now = _installation(service, disk)
    first, reason = _first_command(now, record, disk)
    has_first_command = not reason
    variables = {name: moved(value) for name, value in now.unit.environment.items()}
    flags = [
        *_take_flags(now, variables),
        *(replace(each, value=each.value and moved(each.value)) for each in now.given),
    ]
    adopted = record.summary if record and has_first_command else {}
    flags = ComputedFlags(now=now, first=first, adopted=adopted, addresses=Addresses.read(), disk=disk).without(flags)
    # A configuration file cannot name another, but a variable can. It overrides the flag.
    for flag in first.lacking(each for each in flags if each.name == "config"):
        flags.remove(flag)
        variables.setdefault(VARIABLES["config"], flag.value or "")
    # The owner's configuration has overridden these variables under Kairos, and still does.
    overridden = {VARIABLES.get(each.name) for each in now.configured}
    command = first
    if outdated := [each for each in first.outdated(flags, variables) if each not in overridden]:
        names = dict.fromkeys(each if isinstance(each, str) else _name_of(each) for each in outdated)
        reason = f"Leave {', '.join(names)} out of your first installer command"
        server = next((each.value or "" for each in flags if each.name == "server"), "")
        command = first.printable(outdated, server)
    return PlainSettings(
        now=now,
        flags=flags,
        variables=variables,
        command=command,
        reason=reason,
        has_first_command=has_first_command,
        constants=constants_among([each for each in flags if each not in first.arguments(each.name)], disk),
    )


def has_lost_its_server(record: Record, disk: Disk) -> bool:
    """Return True if the owner's files name a server that is no longer one. Blocks. Raises EngineError."""
    now = _installation(disk.state().service, disk)
    first, _ = _first_command(now, record, disk)
    flags = ComputedFlags(now=now, first=first, adopted=record.summary, addresses=Addresses.read(), disk=disk)
    return flags.has_lost_its_server()


def kairos_drop_in(service: str) -> str:
    """Return the drop-in that repeats Kairos' unit, and overrides it."""
    return f"{UNITS}/{service}.service.d/00-kairos.conf"


def moved(text: str) -> str:
    """Return a text with the paths that the files of Kairos' state directory have after the hand-back."""
    return text.replace(f"{HOME.state}/", f"{_MOVED}/")


def _installation(service: str, disk: Disk) -> Installation:
    drop_in = kairos_drop_in(service)
    file = drop_in if disk.read(drop_in) else f"{UNITS}/{service}.service"
    unit = read_unit(disk, service, [file])
    if worker_token.is_dropped(disk):
        environment = {name: value for name, value in unit.environment.items() if name != AGENT_TOKEN}
        if service == "k3s-agent":
            environment["K3S_TOKEN"] = worker_token.own_token(disk)
        unit = replace(unit, environment=environment)
    return Installation.of(unit, disk)


def _first_command(now: Installation, record: Record | None, disk: Disk) -> tuple[InstallerCommand, str]:
    """Return the owner's command. If there is none for this role, return one without flags, and the reason."""
    bare = InstallerCommand(service=now.unit.name, subcommand=now.subcommand)
    if record is None:
        return bare, "Kairos has installed this k3s, so give the installer no flags"
    first = read_first_command(record, disk)
    if first is None:
        return bare, "Its earlier unit is not from k3s' installer, so give that no flags"
    if first.subcommand != now.subcommand:
        return bare, f"It is no longer a k3s {first.subcommand}, so do not repeat your first installer command"
    return first, ""


def _take_flags(now: Installation, variables: dict[str, str]) -> list[Argument]:
    """Remove the variables that stand for flags, and return those flags that are set in no other way."""
    names = {flag: name for flag, name in VARIABLES.items() if now.launch.is_server or flag in _OF_AGENTS}
    found = {flag: variables.pop(name, "") for flag, name in names.items() if flag != "config"}
    is_set = {each.name for each in (*now.configured, *now.given)}
    return [Argument(flag, value) for flag, value in found.items() if value and flag not in is_set]


def _name_of(flag: Argument) -> str:
    """Name a flag without its value, which may be a secret. Of a repeatable one, name the option or the item."""
    if flag.name not in ADDING:
        return f"--{flag.name}"
    return f"--{flag.name}={(flag.value or '').partition('=')[0]}"
