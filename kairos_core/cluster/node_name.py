"""The Kubernetes node name of a machine, which may contain only letters, digits, hyphens and dots (RFC 1123)."""

from __future__ import annotations

import re

from kairos_core.cluster.view import View

_OTHERS = re.compile(r"[^A-Za-z0-9-]+")
_LONGEST, _LONGEST_LABEL = 253, 63


def kubernetes_name(host_name: str) -> str:
    """Convert a host name to a valid node name: `rpi-node1` for `rpi_node1`. A valid name is unchanged."""
    labels = (_OTHERS.sub("-", label).strip("-")[:_LONGEST_LABEL].strip("-") for label in host_name.split("."))
    return ".".join(filter(None, labels))[:_LONGEST].strip("-.") or "node"


def own_name(host_name: str, view: View) -> str:
    """Return the node name for this machine, with a suffix if another machine may have the same name."""
    name = kubernetes_name(host_name)
    others = [
        peer
        for peer, node in view.nodes.items()
        if peer != view.me and node.kind == "node" and kubernetes_name(node.name) == name
    ]
    is_first = not others or (name == host_name and min((*others, view.me)) == view.me)
    return name if is_first else f"{name}-{view.me.short.lower()}"
