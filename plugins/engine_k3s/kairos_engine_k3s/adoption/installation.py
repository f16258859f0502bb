"""Finds the k3s that another tool has installed on this machine, with all its flags and files. Changes nothing.

k3s overwrites its own command line and environment in /proc, so they come from its unit.
"""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import PurePath

from kairos_core import EngineError, SecretStr
from kairos_engine_k3s.adoption.unit import Unit, read_unit
from kairos_engine_k3s.arguments import SWITCHES, parse_arguments
from kairos_engine_k3s.configuration import configuration_files, read_configuration
from kairos_engine_k3s.flags import FLAGS
from kairos_engine_k3s.launch import Launch
from kairos_engine_k3s.settings import AgentSettings
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

_PROPERTIES = "Id,ActiveState,ExecStart,FragmentPath,DropInPaths,InvocationID,ExecMainStartTimestampMonotonic"
_OTHER_COMMANDS = re.compile(r"argv\[\]=\S+ (kubectl|crictl|ctr|etcd-snapshot) ")
"""A service may also use k3s' binary as a tool, such as for `kubectl port-forward`."""

VARIABLES = {name: flag.variable for name, flag in FLAGS.items() if flag.variable.startswith("K3S_")}
"""The variable for each flag that has one. k3s ignores others, like K3S_NODE_IP. Source: k3s-io/k3s, pkg/cli/cmds."""

_OFF = ("", "0", "f", "false")
"""The values that turn a switch off, in lower case. Source: Go, strconv.ParseBool."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Installation:
    """A k3s and its settings. `given` are the flags of its command line, and `configured` those of `config_files`."""

    unit: Unit
    subcommand: str
    given: tuple[Argument, ...] = field(repr=False)
    configured: tuple[Argument, ...] = field(repr=False)
    config_files: tuple[str, ...]

    @classmethod
    def of(cls, unit: Unit, disk: Disk) -> Installation:
        """Read the settings of the k3s that a unit starts. Raises EngineError."""
        words = tuple(map(shlex.quote, unit.command[1:]))
        arguments = parse_arguments(words)
        positional = [each.value for each in arguments if not each.name]
        if positional not in (["server"], ["agent"]):
            raise EngineError(  # the words may be secrets
                f"ExecStart= of {unit.name}.service must have the word server or agent once, and otherwise only flags "
                "and their values. Write a switch as --debug or --debug=true"
            )
        block = AgentSettings(args=words, env=_secret(unit.environment))
        return cls(
            unit=unit,
            subcommand=str(positional[0]),
            given=tuple(each for each in arguments if each.name),
            configured=read_configuration(disk, block),
            config_files=tuple(f"/{file.relative_to(disk.root)}" for file in configuration_files(disk, block)),
        )

    @property
    def launch(self) -> Launch:
        """The same settings as the engine describes them. Its `service` is the name that Kairos gives the unit."""
        return Launch(
            "k3s" if self.subcommand == "server" else "k3s-agent",
            (self.subcommand, *map(str, self.given)),
            _secret(self.unit.environment),
            configured=tuple(map(str, self.configured)),
        )

    def value(self, flag: str) -> str:
        """Return a flag's value, from wherever it is set. A switch has "true" if it is on, and otherwise ""."""
        value = next(reversed(self.values(flag)), "")
        if flag in SWITCHES:
            return "" if value.lower() in _OFF else "true"
        return value

    def values(self, flag: str) -> list[str]:
        """Return all values of a flag in k3s' order: of the configuration files and the command, or of its variable."""
        flags = [each for each in (*self.configured, *self.given) if each.name == flag]
        if flags:
            return ["true" if each.value is None else each.value for each in flags]
        return list(filter(None, [self.unit.environment.get(variable_of(flag))]))


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """A running service of k3s. `invocation` differs for each start."""

    name: str
    files: tuple[str, ...]
    is_active: bool  # False while it starts
    invocation: str
    unix_started: float

    def read(self, disk: Disk) -> Installation:
        """Read this service's files. Raises EngineError."""
        return Installation.of(read_unit(disk, self.name, self.files), disk)


def variable_of(flag: str) -> str:
    """Return the name of the environment variable that stands for a flag, or "" if k3s has none."""
    return VARIABLES.get(flag, "")


async def find_running(disk: Disk) -> Running:
    """Return the systemd service that runs k3s, whatever its name. Raises EngineError unless there is exactly one."""
    if not disk.path("/run/systemd/system").is_dir():
        raise EngineError("it does not run systemd, and a k3s in /etc/init.d is not supported")
    _, text = await run_program("systemctl", "show", "*.service", f"--property={_PROPERTIES}")
    units = [dict(line.partition("=")[::2] for line in block.splitlines()) for block in text.split("\n\n")]
    found = [each for each in units if each.get("ActiveState") in ("active", "activating") and _starts_k3s(each)]
    if not found:
        raise EngineError("no running service has k3s in its ExecStart=. Start k3s first, without a script around it")
    if len(found) > 1:
        raise EngineError(f"several services run k3s: {', '.join(each['Id'] for each in found)}. Keep only one")
    [unit] = found
    # A machine without a clock of its own has started k3s at a wrong time of day.
    uptime = time.monotonic() - int(unit["ExecMainStartTimestampMonotonic"]) / 1e6
    return Running(
        name=unit["Id"].removesuffix(".service"),
        files=(unit["FragmentPath"], *unit["DropInPaths"].split()),
        is_active=unit["ActiveState"] == "active",
        invocation=unit["InvocationID"],
        unix_started=time.time() - uptime,
    )


def _starts_k3s(properties: Mapping[str, str]) -> bool:
    """systemd prints a command as `{ path=/usr/local/bin/k3s ; argv[]=... }`."""
    command = properties.get("ExecStart", "")
    program = command.removeprefix("{ path=").partition(" ; ")[0]
    return PurePath(program).name == "k3s" and not _OTHER_COMMANDS.search(command)


def _secret(environment: Mapping[str, str]) -> dict[str, SecretStr]:
    return {name: SecretStr(value) for name, value in environment.items()}
