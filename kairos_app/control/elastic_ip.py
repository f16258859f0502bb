"""Finds out whether the elastic IP is at another site, and whether this node fails to start for that reason."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from ipaddress import ip_address

from kairos_app.control.peer_paths import reaches_privately
from kairos_core.agent.agent import Node
from kairos_core.cluster.masters import roles
from kairos_core.model import Command, EngineState, Finding, FindingKind, PeerId, Remedy, Role, Severity

_OUT_OF_REACH = FindingKind("elastic-ip-at-other-site", is_per_machine=True)


def examine_elastic_ip(node: Node) -> Iterator[Finding]:
    """Yield a finding if Kubernetes is not ready here, and needs a private elastic IP from across the internet."""
    actions = node.reconciler.actions
    engine = node.parts.engine
    if engine is None or actions.decision is None or actions.plan is None or actions.plan.join is None:
        return
    if actions.local.engine.state not in (EngineState.STARTING, EngineState.FAILED):
        return
    if actions.plan.join.vpn_server and engine.joins_through_vpn:
        return
    view = node.reconciler.look()
    masters = set(roles.ready_masters(view, actions.decision)) - {view.me}
    address = next((server.endpoint for server in view.servers if server.peer in masters and server.node_ip), "")
    if not is_at_other_site(node, address, masters):
        return
    remedy: str | Remedy
    if not node.reconciler.spec.uses_vpn:
        why = "Kubernetes does not use the VPN"
        remedy = "move this machine into the masters' LAN. A cluster at several sites needs the VPN"
    elif actions.plan.role is not Role.WORKER:
        why = "a master needs it"
        remedy = Remedy(
            "remove kubevip.eip on all machines, or make this one a worker. For that, run on the laptop or a master: ",
            Command(f"kairos role set {view.me.short} worker"),
        )
    else:
        why = "this Kubernetes engine joins only through it"
        remedy = "move this machine into the masters' LAN, or remove kubevip.eip on all machines"
    message = f"the elastic IP {address} is in the LAN of another site, and {why}"
    yield Finding("elastic IP", Severity.WRONG, message, remedy, kind=_OUT_OF_REACH, subject=address)


def is_at_other_site(node: Node, elastic_ip: str, masters: Collection[PeerId]) -> bool:
    """Return True if an elastic IP is private, and this machine reaches the masters only across the internet."""
    return _is_local(elastic_ip) and not reaches_privately(node, masters)


def _is_local(host: str) -> bool:
    """Return True for an IP address that the internet does not route."""
    with suppress(ValueError):
        return not ip_address(host).is_global
    return False
