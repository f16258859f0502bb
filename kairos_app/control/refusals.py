"""The wording with which the agent refuses a request that lacks the operator's signature."""

NEEDS_ORDER = "needs a signed order in this network. Run this where the operator's key is:"
