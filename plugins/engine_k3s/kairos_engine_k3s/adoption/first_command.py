"""The command with which the owner has installed k3s, and the parts of it that still apply.

k3s' manual, Ansible and k3sup all upgrade by repeating that command. It replaces the unit and its file of variables,
so their copies from the adoption show what the command is. Source: k3s-io/k3s, install.sh.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from kairos_core import EngineError
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_engine_k3s.adoption.installation import VARIABLES, Installation
from kairos_engine_k3s.adoption.record import Record
from kairos_engine_k3s.adoption.translation import SET_BY_KAIROS
from kairos_engine_k3s.adoption.unit import UNITS, read_unit
from kairos_engine_k3s.arguments import ADDING, ADDRESS_LISTS, SECRET
from kairos_engine_k3s.configuration import merged_flags
from kairos_engine_k3s.launch import HOME
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk, aside_path

_USUAL_DIRECTORY = "/usr/local/bin"

_FLAG_OF = {variable: flag for flag, variable in VARIABLES.items() if flag != "config"}


@dataclass(frozen=True, slots=True, kw_only=True)
class InstallerCommand:
    """A call of k3s' installer. `configured` are the keys that the adoption has removed from k3s' configuration."""

    service: str
    subcommand: str
    flags: tuple[Argument, ...] = field(default=(), repr=False)
    variables: Mapping[str, str] = field(default_factory=dict, repr=False)
    configured: tuple[Argument, ...] = field(default=(), repr=False)

    def arguments(self, *names: str) -> list[Argument]:
        """Return the flags with these names that k3s gets, from wherever they are set."""
        found = []
        for name in names:
            flags = [each for each in (*self.configured, *self.flags) if each.name == name]
            variable = self.variables.get(VARIABLES.get(name, ""))
            if flags:
                found += flags if name in ADDING | ADDRESS_LISTS else flags[-1:]
            elif variable:
                found.append(Argument(name, variable))
        return found

    def value(self, name: str) -> str:
        """Return the last value of a flag, or ""."""
        return next((text_of(each) for each in reversed(self.arguments(name))), "")

    def outdated(self, flags: Sequence[Argument], variables: Mapping[str, str]) -> list[Argument | str]:
        """Return the flags, and the names of the variables, that would undo these settings.

        A configuration file overrides a variable that has another value. It cannot override or remove a flag.
        """
        found: list[Argument | str] = [each for each in self.flags if not self._applies(each, flags, variables)]
        names = {each.name for each in flags}
        return found + [name for name in self.variables if name not in variables and _FLAG_OF.get(name) not in names]

    def _applies(self, flag: Argument, flags: Sequence[Argument], variables: Mapping[str, str]) -> bool:
        wanted = _by_setting(flags)
        if flag.name in SECRET and flag.name not in wanted:
            return variables.get(SECRET[flag.name]) == flag.value
        own = _by_setting(self.flags)
        return all(wanted.get(setting) == own[setting] for setting in _by_setting([flag]))

    def lacking(self, flags: Iterable[Argument]) -> list[Argument]:
        """Return those of these flags that the command gives neither as a flag nor as a variable."""
        implied = [Argument(_FLAG_OF[name], value) for name, value in self.variables.items() if name in _FLAG_OF]
        own = _by_setting([*implied, *self.flags])
        return [flag for flag in flags if not all(_has(own, *each) for each in _by_setting([flag]).items())]

    def printable(self, outdated: Sequence[Argument | str], server: str) -> InstallerCommand:
        """Return the command without its outdated parts, and without all that may be a secret.

        `server` is the URL that the machine should join.
        """
        flags = tuple(each for each in self.flags if each not in outdated and each.name not in SECRET)
        has_url = bool(server) and self.variables.get("K3S_URL") == server
        return replace(self, flags=flags, variables={"K3S_URL": server} if has_url else {})

    def shell_line(self, directory: str) -> str:
        """Return the command for a k3s in this directory, or "" if the installer cannot give a unit its name."""
        variables = dict(self.variables)
        if self.service != ("k3s" if self.subcommand == "server" else "k3s-agent"):
            if not self.service.startswith("k3s-"):
                return ""
            variables["INSTALL_K3S_NAME"] = self.service.removeprefix("k3s-")
        if directory != _USUAL_DIRECTORY:
            variables["INSTALL_K3S_BIN_DIR"] = directory
        assignments = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
        call = shlex.join(["sh", "-s", "-", self.subcommand, *map(str, self.flags)])
        return " ".join(["curl -sfL https://get.k3s.io |", *assignments, call])


class _OwnersFiles(Disk):
    """Reads the owner's copy in place of each file that Kairos has written."""

    def read(self, name: str) -> str | None:
        return super().read(copy_of(name) if name in self.state().files else name)


def read_first_command(record: Record, disk: Disk) -> InstallerCommand | None:
    """Return the command that has written the owner's unit, or None if the unit is from a package or is gone.

    The installer leaves drop-ins alone, so their settings are no part of it. Raises EngineError.
    """
    files = _OwnersFiles(HOME, disk.root)
    file = f"{UNITS}/{record.service}.service"
    try:
        installation = Installation.of(read_unit(files, record.service, [file]), disk)
    except EngineError:  # there is no such file, or only a drop-in has made it start k3s
        return None
    unit = installation.unit
    of_installer = (f"/etc/default/{unit.name}", f"/etc/sysconfig/{unit.name}", f"{file}.env")
    names = {name for each in of_installer for name in unit.variable_files.get(each, ())}
    return InstallerCommand(
        service=record.service,
        subcommand=installation.subcommand,
        flags=installation.given,
        variables={name: value for name, value in unit.environment.items() if name in names and value},
        configured=tuple(_removed_keys(record, disk)),
    )


def edited_configuration(record: Record) -> list[str]:
    """Return the configuration files of k3s from which the adoption has removed keys."""
    return [name for name in record.changes if name in record.kept and not name.startswith(f"{UNITS}/")]


def copy_of(name: str) -> str:
    """Return the name of the copy that Kairos keeps of a file that it replaces."""
    return str(aside_path(Path(name)))


def text_of(flag: Argument) -> str:
    """Return a flag's value as a configuration file has it."""
    return "true" if flag.value is None else flag.value


def _removed_keys(record: Record, disk: Disk) -> Iterator[Argument]:
    texts = (disk.read(copy_of(name)) or "" for name in edited_configuration(record))
    flags = merged_flags(as_go_reads(load_verbatim(text)) or {} for text in texts)
    return (each for each in flags if each.name in SET_BY_KAIROS and each.value)


def _by_setting(flags: Iterable[Argument]) -> dict[str, list[str]]:
    """Group values by what they set. Each option of a component, each label and each list item is a setting."""
    found: dict[str, list[str]] = {}
    for flag in flags:
        text = text_of(flag)
        items = [each.strip() for each in text.split(",")]
        if flag.name.endswith("-arg") or flag.name == "node-label":  # the last value of a key counts, so order matters
            option = text.lstrip("-")
            values = found.setdefault(f"{flag.name}={option.partition('=')[0].rstrip('+-')}", [])
            if option not in values:
                values.append(option)
        elif flag.name in ADDING:
            found |= {f"{flag.name}={item}": [item] for item in items}
        elif flag.name in ADDRESS_LISTS:
            found.setdefault(flag.name, []).extend(items)
        else:
            found[flag.name] = [text]
    return found


def _has(settings: Mapping[str, list[str]], setting: str, values: Sequence[str]) -> bool:
    return set(values) <= set(settings.get(setting, ()))
