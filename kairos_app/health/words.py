"""The words that people read for a machine's state and role, on the command line and in the dashboard. No I/O.

JSON keeps the values of `MachineState` and `Role`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

STATES = {"silent": "offline", "idle": "online"}
"""The word for each state that is not shown as its value."""

ROLES = {"master/clusterinit": "master", "master/ha": "master"}
"""Once a cluster runs, it makes no difference which master has created it."""

MESSAGES = {"removed": "removed from the cluster", "no-master": "no master serves the cluster"}
"""The texts that replace a machine's own message, which is outdated or misleading in these states."""


class MachineWords(NamedTuple):
    """How a machine is described to people. `message` is empty for an offline machine that is still expected."""

    state: str
    role: str
    message: str


def machine_words(machine: Mapping[str, Any]) -> MachineWords:
    """Describe a machine of the API's status."""
    state = machine["state"]
    role = "bridge" if machine["kind"] == "operator" else machine["role"] or ""
    message = MESSAGES.get(state, str(machine["message"]) if machine["alive"] else "")
    return MachineWords(STATES.get(state, state), ROLES.get(role, role), message)
