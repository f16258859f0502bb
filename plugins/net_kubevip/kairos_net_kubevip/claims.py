"""Builds the elastic IP and interface name that each node publishes, and reports conflicts between nodes. No I/O.

One DaemonSet serves all masters, and k3s deploys the one from the master that started last. It names one interface or
none; with none, each kube-vip uses its default route's interface. Source: kube-vip v0.4 to v1.2, cmd/kube-vip.go.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kairos_core import Finding, PeerId, Severity
from kairos_net_kubevip.settings import KubeVipSettings

TOPIC = "kubevip"
"""The topic under which nodes publish their claims: `{"eip": "192.168.1.110", "interface": ""}`."""

_LONGEST = 99
"""Maximum number of characters shown from a value in another node's claim."""


def named_interface(settings: KubeVipSettings, carrier: str | None, default: str | None) -> str | None:
    """Return the interface to name in kube-vip's manifest, or None if kube-vip can detect it on each master.

    `carrier` is the interface that carries the elastic IP on this machine, and `default` is that of the default route.
    The interface is always named for a static Pod, whose manifest is per machine, and if `kubevip.interface` is set.
    """
    return carrier if settings.static_pod or settings.interface or carrier != default else None


def claim_of(settings: KubeVipSettings, named: str | None) -> dict[str, str]:
    """Return the kube-vip settings that this node publishes in the ledger.

    These are the elastic IP and, if kube-vip runs as a DaemonSet and uses ARP, the interface name.
    """
    claim = {"eip": ",".join(str(ip) for ip in settings.addresses)}
    return claim if settings.static_pod or settings.is_routed else claim | {"interface": named or ""}


def disagreements(claims: Mapping[PeerId, Mapping[str, Any]], own: PeerId) -> Iterator[Finding]:
    """Yield a finding for each node that published a different elastic IP or interface than this node."""
    mine = claims.get(own, {})
    for peer, claim in claims.items():
        theirs = {key: str(claim[key])[:_LONGEST] for key in ("eip", "interface") if key in claim}
        if peer != own and theirs.get("eip") != mine.get("eip"):
            message = f"node {peer.short} has kubevip.eip {theirs.get('eip')!r}, this one {mine.get('eip')!r}"
            yield Finding(
                "elastic IP",
                Severity.WRONG,
                message,
                "set the same kubevip.eip on all nodes",
                code="elastic-ip-differs",
                subject=peer.short,
            )
        elif peer != own and {"interface"} <= theirs.keys() & mine.keys() and theirs["interface"] != mine["interface"]:
            there, here = (repr(each["interface"] or "the default route's") for each in (theirs, mine))
            message = f"kube-vip needs interface {there} on node {peer.short} but {here} here; a DaemonSet allows one"
            remedy = "if both can be masters, set kubevip.static_pod: true on all nodes"
            yield Finding(
                "elastic IP", Severity.NOTE, message, remedy, code="elastic-ip-interface-differs", subject=peer.short
            )
