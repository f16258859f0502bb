"""Reads from `k3s.args` how k3s runs flannel, its pod network. Source: docs.k3s.io, basic-network-options."""

from __future__ import annotations

import re

from kairos_core.config.sections import CloudConfig


def flannel_backend(config: CloudConfig) -> str:
    """Return flannel's backend, such as vxlan. It is "none" if flannel is off, and with another engine."""
    if config.p2p is not None and config.p2p.plugins.engine not in (None, "k3s"):
        return "none"
    given: list[str] = re.findall(r"--flannel-backend[= ]+[\"']?([\w-]+)", " ".join(config.k3s.args))
    return given[-1] if given else "vxlan"


def masquerades_ipv6(config: CloudConfig) -> bool:
    """Return True if flannel gives the pods' IPv6 packets the machine's address when they leave the cluster."""
    return re.search(r"--flannel-ipv6-masq(?!=false)", " ".join(config.k3s.args)) is not None
