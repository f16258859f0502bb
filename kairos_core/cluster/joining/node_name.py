"""The Kubernetes node name of a machine, which may contain only letters, digits, hyphens and dots (RFC 1123)."""

from __future__ import annotations

import re

from kairos_core.cluster.view import View

_OTHERS = re.compile(r"[^A-Za-z0-9-]+")

_LONGEST = 253
"""Maximum characters in the name of a Kubernetes Node, which is a DNS subdomain."""

_LONGEST_LABEL = 63
"""Maximum characters in a DNS label, and in the value of a Kubernetes label."""

NODE_NAME = re.compile(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?")
"""Valid node names (RFC 1123 subdomains). A malicious member could name itself `--selector=all-others`."""


def kubernetes_name(host_name: str) -> str:
    """Convert a host name to a valid node name: `rpi-node1` for `rpi_node1`. A valid name is unchanged."""
    labels = (_OTHERS.sub("-", label).strip("-")[:_LONGEST_LABEL].strip("-") for label in host_name.split("."))
    return ".".join(filter(None, labels))[:_LONGEST].strip("-.") or "node"


def own_name(host_name: str, view: View) -> str:
    """Return this machine's node name in lower case, with a suffix if another machine has or may choose that name."""
    name = kubernetes_name(host_name).lower()
    others = [node for peer, node in view.known.items() if peer != view.me and node.kind == "node"]
    rivals = [node for node in others if kubernetes_name(node.name).lower() == name]
    # Among machines whose host names are spelled differently, each takes a suffix.
    is_first = all(node.name == host_name == kubernetes_name(host_name) and view.me < node.peer for node in rivals)
    if is_first and not any(node.node.lower() == name for node in others):
        return name
    suffix = f"-{view.me.short.lower()}"
    return name[: _LONGEST_LABEL - len(suffix)].rstrip("-.") + suffix  # the name is also the value of a label
