"""The commands of the core that the dashboard may run."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kairos_app.health.summary import MachineState
from kairos_core import ActionParameter, ControlError, DashboardAction

_NODE = ActionParameter("node")
_SUCCESSOR = ActionParameter("successor", template="--with={}")
_ROLE = ActionParameter("role", "[a-z/]+")


def follow_role(get: Callable[..., Any], values: Mapping[str, str]) -> Iterator[str]:
    """Wait until a machine works in its new role. Raises ControlError."""
    peer = get("machines", values["node"], "removal")["peer"]
    wish = values["role"].partition("/")[0]  # the network chooses the kind of master
    while machine := _find_machine(get, peer):
        name = machine["name"]
        has_role = wish in ("auto", (machine["role"] or "").partition("/")[0])
        if has_role and machine["state"] in (MachineState.READY, MachineState.IDLE):
            return
        if has_role and machine["state"] == MachineState.FAILED:
            raise ControlError(f"{name} has failed in its new role: {machine['message']}")
        if machine["alive"]:
            yield f"{name} is not ready in its new role yet: {machine['message'] or machine['state']}"
        else:
            yield f"{name} is offline, so its role changes only when it returns"
    raise ControlError("the machine has left the network")


def follow_admission(get: Callable[..., Any], values: Mapping[str, str]) -> Iterator[str]:
    """Wait until an approved machine is in the network. It may be named by the end of its peer ID, or by its name."""
    node = values["node"]
    while not any(each["peer"].endswith(node) or each["name"] == node for each in get("machines") if each["alive"]):
        yield "the machine is approved, but has not joined yet"


def _find_machine(get: Callable[..., Any], peer: str) -> Mapping[str, Any] | None:
    return next((each for each in get("machines") if each["peer"] == peer), None)


ACTIONS = (
    DashboardAction("remove-machine", "node remove", (_NODE,), has_plan=True),
    DashboardAction("replace-machine", "node replace", (_NODE, _SUCCESSOR), has_plan=True),
    # The plan lists the machines that get the new network secret, so no machine may join it after the confirmation.
    DashboardAction("revoke", "revoke", (_NODE,), has_plan=True, checks_plan=True, needs_key=True),
    DashboardAction("admit", "admit", (_NODE,), needs_key=True, follow=follow_admission),
    DashboardAction("set-role", "role set", (_NODE, _ROLE), has_plan=True, follow=follow_role),
    DashboardAction("kubeconfig", "get-kubeconfig", is_read_only=True),
)
