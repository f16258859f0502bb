"""The wording with which the agent and the commands refuse an administrator's request."""

from kairos_core.errors import ControlError

NEEDS_ORDER = "needs a signed order in this network. Run this where the operator's key is:"

TWO_STEPS = (
    "To make it a worker, first run `kairos role set {name} none`. When it has left Kubernetes, run "
    "`kairos role set {name} worker`"
)
"""The advice for a master that does not become a worker by itself."""

NOT_HEARD_YET = "has not had time to answer yet"

NO_CONTACT = "the order was not given, because no machine of the cluster answers. See: kairos status"

UNCONFIRMED = (
    "The order may still take effect. Run the command again, or look for the order when the machines answer: "
    "kairos operator orders"
)
"""The advice after an order has left, and no machine has confirmed it."""


class RoleRefusal(ControlError):
    """A role was refused, because the cluster needs that master."""
