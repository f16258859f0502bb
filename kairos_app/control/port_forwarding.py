"""Finds this node's router, and the ports that other sites must reach."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kairos_app.health.port_forwarding import PortForward
from kairos_core.agent.agent import Node
from kairos_core.host import netlink
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.model import Reachability


def find_forward(node: Node, states: Iterable[Mapping[str, Any]]) -> PortForward | None:
    """Return the forward that would make this node reachable, or None if none would help.

    `states` holds the state of each network plugin. A bridge gets none, because it moves between networks.
    """
    nat = node.nat_traversal.reachability(node.port)
    if node.kind != "node" or nat not in (Reachability.CONE, Reachability.NAT, Reachability.SYMMETRIC):
        return None
    try:
        route = next((each for each in netlink.default_routes(4) if each.gateway), None)
        addresses = lan_addresses()
    except OSError:
        return None
    if route is None or not addresses:
        return None
    tunnels = (state["port"] for state in states if isinstance(state.get("port"), int))
    return PortForward(
        router=str(route.gateway),
        address=addresses[0].host,
        ports=(node.port, *tunnels),
        is_symmetric=nat is Reachability.SYMMETRIC,
    )
