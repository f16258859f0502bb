"""Works out what `kairos apply` changes on each machine. For that, it asks the machines what their own files set."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import Any

from kairos_core import ControlError
from kairos_fleet.apply.difference import OwnValues, depends_on_own_files, describe_difference
from kairos_fleet.apply.layers import Values
from kairos_fleet.cli.apply_files import replaced_files, require_support
from kairos_fleet.cli.remote_client import RemoteClient
from kairos_fleet.rollout.planning import Machine

type OwnReader = Callable[[Machine], OwnValues | None]

PARALLEL = 32
"""Machines that are asked at the same time. An agent relays at most 64 requests."""

PATIENCE = 30.0
"""Seconds that a machine has for its answer. Without one, the plan only says less."""


def plan_changes(
    remote: RemoteClient, values: Mapping[Machine, tuple[Values, Values]], own_of: OwnReader | None = None
) -> dict[Machine, tuple[str, ...]]:
    """Return the lines of the plan for each machine. `values` has its applied settings before and after the change.

    Raises OperationError if a machine cannot take its files.
    """
    require_support(values)
    own_of = own_of or own_reader(remote)

    def lines(machine: Machine) -> tuple[str, ...]:
        old, new = values[machine]
        own = own_of(machine) if depends_on_own_files(old, new) else {}
        return (*describe_difference(old, new, own), *replaced_files(remote, machine, old, new))

    with ThreadPoolExecutor(PARALLEL) as pool:
        return dict(zip(values, pool.map(lines, values), strict=True))


def own_reader(remote: RemoteClient) -> OwnReader:
    """Return a function that asks each machine only once what its own files set."""
    return cache(partial(_own_values, remote))


def _own_values(remote: RemoteClient, machine: Machine) -> OwnValues | None:
    """Return what a machine's own files set, or None if it is offline or refuses."""
    try:
        settings = remote.own_settings(machine)
    except ControlError:
        return None
    found: dict[str, Any] = {}
    for name, value in settings.items():
        if item := re.fullmatch(r"(.+)\[\d+\]", name):
            if isinstance(items := found.setdefault(item[1], []), list):
                items.append(value)
        else:
            found[name] = value
    return found
