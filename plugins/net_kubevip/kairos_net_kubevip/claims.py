"""The claims on the elastic IP that nodes publish, and the differences between them. Pure.

One DaemonSet serves all masters, and k3s deploys that of the master which started last. It names one interface or none:
without a name, each kube-vip takes the interface of its machine's default route. Source: kube-vip v0.4 to v1.2,
cmd/kube-vip.go.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from kairos_core import Finding, PeerId, Severity
from kairos_net_kubevip.settings import KubeVipSettings

TOPIC = "kubevip"
"""The topic under which nodes publish their claims: `{"eip": "192.168.1.110", "interface": ""}`."""

_LONGEST = 99
"""Characters shown of a value in another node's claim."""


def named_interface(settings: KubeVipSettings, carrier: str | None, default: str | None) -> str | None:
    """Return the interface to name in kube-vip's manifest; None if kube-vip finds it on each master by itself.

    `carrier` is the interface that carries the elastic IP on this machine, `default` that of its default route. The
    manifest of a static Pod is for this machine alone, so it names the interface. An interface that the operator
    configured is always named.
    """
    return carrier if settings.static_pod or settings.interface or carrier != default else None


def claim_of(settings: KubeVipSettings, named: str | None) -> dict[str, str]:
    """Return the claim that a node publishes; it has the interface only if one DaemonSet names it for all masters."""
    claim = {"eip": ",".join(str(ip) for ip in settings.addresses)}
    return claim if settings.static_pod or settings.is_routed else claim | {"interface": named or ""}


def disagreements(claims: Mapping[PeerId, Mapping[str, Any]], own: PeerId) -> Iterator[Finding]:
    """Yield a finding for each node whose claim differs from this node's."""
    mine = claims.get(own, {})
    for peer, claim in claims.items():
        theirs = {key: str(claim[key])[:_LONGEST] for key in ("eip", "interface") if key in claim}
        if peer != own and theirs.get("eip") != mine.get("eip"):
            message = f"node {peer.short} has kubevip.eip {theirs.get('eip')!r}, this one {mine.get('eip')!r}"
            yield Finding("elastic IP", Severity.WRONG, message, "make kubevip.eip equal on all nodes")
        elif peer != own and {"interface"} <= theirs.keys() & mine.keys() and theirs["interface"] != mine["interface"]:
            there, here = (repr(each["interface"] or "the default route's") for each in (theirs, mine))
            message = f"kube-vip needs the interface {there} at node {peer.short}, and {here} here: a DaemonSet has one"
            remedy = "if both can be masters, set kubevip.static_pod: true on all nodes"
            yield Finding("elastic IP", Severity.NOTE, message, remedy)
