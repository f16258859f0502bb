"""Asks the machines what their own files set, because that decides what a change of the applied settings does."""

import re
from functools import cache, partial
from typing import Any

from kairos_core import ControlError
from kairos_fleet.apply.difference import OwnValues
from kairos_fleet.apply.limits import OwnReader
from kairos_fleet.client.remote import RemoteClient
from kairos_fleet.rollout.planning import Machine

PATIENCE = 30.0
"""Seconds that a machine has for its answer. Without one, the plan only says less."""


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
