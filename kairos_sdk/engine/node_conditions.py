"""Reads the conditions of a Node. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def lacks_only_pod_network(node: Mapping[str, Any]) -> bool:
    """Return True if a Node would be Ready if it had a pod network. Pods with `hostNetwork` can run on it.

    The kubelet gives all faults the same reason. Its message quotes the runtime's condition `NetworkReady`, and is a
    list in brackets if there are several faults. Source: kubernetes, pkg/kubelet/nodestatus/setters.go.
    """
    for each in node.get("status", {}).get("conditions") or ():
        if (each["type"], each["status"]) == ("Ready", "False"):
            message = str(each.get("message"))
            return "NetworkReady=false" in message and not message.startswith("[")
    return False
