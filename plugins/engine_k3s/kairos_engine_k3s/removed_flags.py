"""Finds the flags of this machine's k3s that a newer release no longer has, before an upgrade changes anything.

With such a flag, a k3s does not start, and a master cannot go back a minor version. Or it ignores the setting, as a
server does with a key of config.yaml. The new binary is asked. It may also accept a flag and then exit, so the table of
flags has the removals that k3s has announced.

The functions block, and raise EngineError.
"""

import json
import shlex
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from kairos_core import SecretStr
from kairos_engine_k3s.arguments import parse_arguments
from kairos_engine_k3s.binary import undefined_flags
from kairos_engine_k3s.configuration import configuration_files, flags_in_file
from kairos_engine_k3s.flags import flag_for_variable, removed_flags
from kairos_engine_k3s.launch import ARGUMENTS, USERS_FLAGS
from kairos_engine_k3s.settings import AgentSettings
from kairos_sdk.datastore.operations import datastore_errors
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

_OFF = ("0", "f", "false")
_ASK_K3S = "see the release notes of k3s"


class _Use(NamedTuple):
    """A flag of the installed service, and where it is set."""

    flag: Argument
    place: str


def announced_removal(disk: Disk, installed: tuple[int, ...], wanted: tuple[int, ...]) -> str:
    """Return why this machine must not go from one version to another, by the table alone; otherwise ""."""
    remedies = removed_flags(wanted)
    names = remedies.keys() - removed_flags(installed).keys()
    if not names:
        return ""
    uses = [use for use in _uses(disk) if use.flag.name in names and (use.flag.value or "").lower() not in _OFF]
    return _refusal(uses, remedies)


def observed_removal(disk: Disk, installed: str, wanted: str) -> str:
    """Return why this machine must not replace one binary with another, by asking both; otherwise ""."""
    uses = list(_uses(disk))
    names = {use.flag.name for use in uses}
    command = "server" if disk.state().service == "k3s" else "agent"
    undefined = undefined_flags(wanted, command, names) if names else frozenset()
    if undefined:  # what the installed k3s ignores too, such as a misspelt key, is no loss
        undefined -= undefined_flags(installed, command, undefined)
    return _refusal([use for use in uses if use.flag.name in undefined], {})


def _uses(disk: Disk) -> Iterator[_Use]:
    service = disk.state().service
    if not service:
        return
    with datastore_errors("read the arguments of k3s"):
        users = json.loads(disk.read(USERS_FLAGS) or "[]")
        others = [word for word in json.loads(disk.read(ARGUMENTS) or "[]") if word not in users]
    for words, place in ((users, f"{service}.args"), (others, "the arguments that Kairos gives to k3s")):
        yield from (_Use(flag, place) for flag in parse_arguments(map(shlex.quote, words)) if flag.name)
    variables = disk.environment()
    for variable, value in variables.items():
        if name := flag_for_variable(variable):
            yield _Use(Argument(name, value), f"the variable {variable}")
    env = {name: SecretStr(value) for name, value in variables.items()}
    for file in configuration_files(disk, AgentSettings(args=tuple(map(shlex.quote, users)), env=env)):
        yield from (_Use(flag, f"/{file.relative_to(disk.root)}") for flag in flags_in_file(file))


def _refusal(uses: list[_Use], remedies: Mapping[str, str]) -> str:
    if not uses:
        return ""
    places = " and ".join(dict.fromkeys(f"--{use.flag.name} in {use.place}" for use in uses))
    remedy = remedies.get(uses[0].flag.name, _ASK_K3S)
    return f"it has {places}, which the new k3s no longer supports. Remove that first, and {remedy}"
