"""Lists the subnet routes and exit nodes that machines advertise. The ledger has them even without a VPN tunnel."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_network
from typing import Any

from kairos_core import JobHost
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.entries import VPN_TOPIC


def advertised_routes(host: JobHost) -> Iterator[dict[str, Any]]:
    """Yield each machine that advertises a valid subnet route, or is an exit node. Needs no VPN tunnel."""
    for peer, entry in sorted(host.published(VPN_TOPIC).items()):
        is_exit_node = entry.get("exit") is True
        routes = []
        for text in found[:MAX_ROUTES] if isinstance(found := entry.get("routes"), list) else ():
            with suppress(ValueError):
                if (network := ip_network(str(text).partition("%")[0])).prefixlen or not is_exit_node:
                    routes.append(str(network))
        if routes or is_exit_node:
            yield {"peer": str(peer), "routes": routes, "is_exit_node": is_exit_node}
