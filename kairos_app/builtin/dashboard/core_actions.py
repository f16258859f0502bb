"""The commands of the core that the dashboard may run."""

from kairos_core import ActionParameter, DashboardAction

_NODE = ActionParameter("node")
_SUCCESSOR = ActionParameter("successor", template="--with={}")

ACTIONS = (
    DashboardAction("remove-machine", "node remove", (_NODE,), has_plan=True),
    DashboardAction("replace-machine", "node replace", (_NODE, _SUCCESSOR), has_plan=True),
    # The plan lists the machines that get the new network secret, so no machine may join it after the confirmation.
    DashboardAction("revoke", "revoke", (_NODE,), has_plan=True, checks_plan=True, needs_key=True),
    DashboardAction("admit", "admit", (_NODE,), needs_key=True),
    DashboardAction("set-role", "role set", (_NODE, ActionParameter("role", "[a-z/]+")), has_plan=True),
)
