"""Words a normal start of Kubernetes for a command that waits for it. No I/O.

Every start passes through refused connections, failed checks and errors in the log. They help only if they last.
"""

from __future__ import annotations

import re

from kairos_sdk.service.log_parser import without_log_error

# Agents of every version send these reasons only as text. A text that is not recognized is shown as it is.
_API_SERVER = re.compile(r"the API server is (unreachable \(|not ready: )")
_NODE = re.compile(r"the node (\S+) is not Ready in Kubernetes: ")


def start_step(message: str) -> str:
    """Return the step that a starting machine has reached, without the reason why that step is not done yet."""
    if _API_SERVER.match(message):
        return "the API server is starting"
    if found := _NODE.match(message):
        return f"waiting until the node {found[1]} is Ready"
    return without_log_error(message)
