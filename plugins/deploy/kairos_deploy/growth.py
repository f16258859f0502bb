"""Offers `kairos cluster grow` when a cluster with one master has enough machines for three.

A deployment logs in only to the machines that it is given. So the measurements are kept beside the cluster's file.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from kairos_core.host.files import write_whole
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.master_plan import RECOMMENDED, Candidate, choose_additional, explain_others, fitting
from kairos_sdk.host.files import read_or_empty

NOT_MEASURED = "it has not been measured"


def remember(config: ConfigFile, obstacles: Mapping[str, str]) -> dict[str, str]:
    """Add the obstacles of machines, by peer id, to those of earlier runs. Return all of them."""
    file = _record_of(config)
    earlier: dict[str, str] = {}
    with suppress(ValueError, AttributeError, RecursionError):
        earlier = {peer: text for peer, text in json.loads(read_or_empty(file)).items() if isinstance(text, str)}
    known = earlier | dict(obstacles)
    if known != earlier:
        with suppress(OSError):  # the directory may be read-only
            write_whole(file, json.dumps(known).encode())
    return known


def _record_of(config: ConfigFile) -> Path:
    return config.path.with_name(f".{config.path.name}.machines")


def count_masters(cluster: Mapping[str, Any]) -> int:
    """Return the number of masters in the document of the route `fleet/masters`, or 0 if the bridge gave none."""
    return len(cluster.get("master_peers", ()))


def advise(cluster: Mapping[str, Any], obstacles: Mapping[str, str], command: Callable[[str], str]) -> Iterator[str]:
    """Yield the command that gives a cluster three masters, or the reason why it should keep one.

    `cluster` is the document of the route `fleet/masters`. `command` turns arguments into a command for the user.
    """
    if count_masters(cluster) != 1:
        return
    rows = [each for each in cluster["machines"] if each["alive"] and each["role"] not in ("", "none")]
    names = [each["name"] for each in cluster["machines"]]
    masters: list[Candidate] = []
    workers: list[Candidate] = []
    for row in rows:
        is_clear = names.count(row["name"]) == 1 and not row["name"].startswith("-")
        name = row["name"] if is_clear else row["peer"]
        candidate = Candidate(name=name, site=row["site"], obstacle=obstacles.get(row["peer"], NOT_MEASURED))
        (masters if row["peer"] in cluster["master_peers"] else workers).append(candidate)
    if masters and len(rows) >= RECOMMENDED:
        yield from _advice(masters[0], workers, command)


def _advice(master: Candidate, workers: Sequence[Candidate], command: Callable[[str], str]) -> Iterator[str]:
    def grow(added: Sequence[Candidate]) -> str:
        return command(shlex.join(["cluster", "grow", f"--masters={RECOMMENDED}", *(each.name for each in added)]))

    machines = [master, *workers]
    fit = fitting(workers)
    if added := choose_additional(master, workers):
        yield f"The cluster has one master. Three fit, and would survive the loss of one: {grow(added)}"
    elif len(fit) >= RECOMMENDED and master.obstacle != NOT_MEASURED:
        move = command(shlex.join(["cluster", "move-master", fit[0].name]))
        yield f"The cluster has one master. Three other machines fit: {move} && {grow(fit[1:RECOMMENDED])}"
        yield from explain_others([master], ())
    else:
        yield "The cluster keeps one master, because fewer than three machines of one site are known to suit etcd:"
        yield from explain_others(machines, fitting(machines))
        hopeful = [replace(each, obstacle="") if each.obstacle == NOT_MEASURED else each for each in machines]
        if len(fitting(hopeful)) >= RECOMMENDED:
            yield "To measure all machines, run this command again with all of them, and with --masters auto."
