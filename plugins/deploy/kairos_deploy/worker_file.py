"""Keeps the URL of an external database, with its password, out of the files of workers.

A worker that becomes a master inherits the URL from the other masters, or from the backup that it restores.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from typing import Any

from kairos_core.config.database_url import DATABASE_FLAG, DATABASE_SETTINGS
from kairos_core.yaml.verbatim import dump_yaml, load_verbatim
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG
from kairos_deploy.machine import AgentStatus, Machine, on_each, raise_for

_HEADER = """\
#cloud-config
# The cluster's file, without the URL of its external database. This machine inherits that if it becomes a master.
"""


def worker_file(config: ConfigFile) -> ConfigFile:
    """Return the file for a worker: `config` itself if it names no database. Raises ConfigError."""
    document = load_verbatim(config.text)
    stripped = _without_database(document, "")
    if stripped == document:
        return config
    section = stripped
    for key in ("p2p", "auto", "ha"):
        section[key] = section.get(key) or {}
        section = section[key]
    section["external_db"] = ""  # without this key, `validate` would warn of an even number of masters
    return ConfigFile.parse(config.path, _HEADER + dump_yaml(stripped, width=sys.maxsize))


def file_for(machine: Machine, config: ConfigFile) -> ConfigFile:
    """Return the file for a machine of a cluster that has its masters. Raises ConfigError."""
    if machine.status.role:
        is_master = machine.status.role.startswith("master")
    else:  # a new machine, or one whose agent does not answer
        is_master = not machine.facts.files.get(CONFIG, _HEADER).startswith(_HEADER)
    return config if is_master else worker_file(config)


async def remove_database(machines: Sequence[Machine], config: ConfigFile) -> list[Machine]:
    """Replace the complete file on those machines that were not elected, and return them. Raises KairosError."""
    text = worker_file(config).text

    async def replace(machine: Machine) -> None:
        machine.say("restarting the agent without the database's password, which only masters need")
        await machine.ssh.step("replace_config", CONFIG, text)
        await machine.ssh.step("restart")
        machine.status = AgentStatus()

    workers = [machine for machine in machines if machine.status.role in ("worker", "none")]
    raise_for(
        await on_each(workers, replace), "run the command again, because the database's password may still be on:"
    )
    return workers


def _without_database(value: Any, name: str) -> Any:
    """Return a copy of the setting with this dotted name. A key of the file may have dots itself."""
    if name == "k3s.args" and isinstance(value, list):
        return _without_flag(value)
    if not isinstance(value, dict):
        return value
    names = {key: f"{name}.{key}" if name else str(key) for key in value}
    kept = (key for key in value if not (names[key] in DATABASE_SETTINGS and value[key]))
    return {key: _without_database(value[key], names[key]) for key in kept}


def _without_flag(items: Sequence[Any]) -> list[Any]:
    """An item may have several words, and the flag's value may be in the next item."""
    result = []
    previous = ""
    for item in items:
        words = shlex.split(str(item))
        kept = []
        for word in words:
            if DATABASE_FLAG not in (previous, word.partition("=")[0]):
                kept.append(word)
            previous = word
        if kept == words:
            result.append(item)
        elif kept:
            result.append(shlex.join(kept))
    return result
