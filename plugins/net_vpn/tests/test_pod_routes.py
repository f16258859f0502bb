"""The routes to other nodes' pod networks."""

from __future__ import annotations

from ipaddress import ip_network

import pytest
from kairos_net_vpn.routing.pod_routes import PodRoutes

from kairos_core import PeerId, PodNetworks
from kairos_sdk.overlay.pods import PodClaim, assign_pods
from kairos_testing.networks import FakeNetworkHost, SharedLedger

THEIRS = ip_network("10.42.1.0/24")


def test_pod_routes_are_added_immediately_in_a_cluster_without_flannel(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    routes = PodRoutes(SharedLedger().host(1), "kairos0", "vpn")
    for own in (("10.42.0.0/24",), ()):
        monkeypatch.setattr(FakeNetworkHost, "pods", PodNetworks("kairos0", own, ("10.42.0.0/16",), has_fallback=False))
        routes.refresh(())
        assignment = assign_pods(routes.pods, [PodClaim(PeerId(bytes(32)), (THEIRS,), is_alive=True)])
        assert routes.routes(assignment) == dict.fromkeys(THEIRS.subnets())
        assert not routes.fallback_ranges
