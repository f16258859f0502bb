"""The wording with which the agent refuses a request that lacks the operator's signature."""

NEEDS_ORDER = "needs a signed order in this network. Run this where the operator's key is:"

TWO_STEPS = (
    "To make it a worker, first run `kairos role set {name} none`. When it has left Kubernetes, run "
    "`kairos role set {name} worker`"
)
"""The advice for a master that does not become a worker by itself."""
