"""The choice between a peer's direct endpoints, by round-trip time and header size."""

from __future__ import annotations

from typing import Any

from kairos_net_vpn.peers.path_selection import UnderlayFacts


def test_ipv4_is_preferred_over_ipv6_at_a_similar_round_trip_time(wire: Any) -> None:
    alice, bob = wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice)
    peer, paths = alice.knows(bob).peer, alice.tunnel.paths
    paths._facts = UnderlayFacts(headers=lambda endpoint: 48 if ":" in endpoint[0] else 28)
    ipv6, ipv4 = ("2001:db8::1", 7373), ("192.0.2.1", 7373)
    peer.endpoint = ipv6
    for endpoint, rtt, chosen in (
        (ipv6, 0.0010, ipv6),
        (ipv4, 0.0015, ipv6),
        (ipv4, 0.0013, ipv4),
        (ipv6, 0.0010, ipv4),  # slightly faster is not enough to switch back
        (ipv6, 0.0009, ipv6),
    ):
        paths._use_if_better(peer, endpoint, rtt, wire.now)
        assert peer.endpoint == chosen
