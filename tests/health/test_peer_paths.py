"""The kind of the path to a peer, and its reason."""

import pytest

from kairos_app.health.peer_paths import PathFacts, PeerPath, examine_paths, explain_path
from kairos_core.model import Address, Severity

INSIDE, OUTSIDE = "192.168.5.2:7373", "203.0.113.5:7373"


@pytest.mark.parametrize(
    ("host", "ours", "theirs", "expected"),
    [
        ("203.0.113.5", "cone", "cone", "punched: both are behind a NAT"),
        ("203.0.113.5", "nat", "", "punched: both are behind a NAT"),
        ("203.0.113.5", "cone", "public", "direct: no NAT is in front of the peer"),
        ("203.0.113.5", "forwarded", "symmetric", "direct: a router forwards ports to this machine"),
        ("192.168.5.2", "cone", "cone", "direct: a route leads"),
        ("2001:db8::2", "cone", "cone", "direct: by IPv6"),
    ],
)
def test_hole_punching_is_reported_only_if_both_peers_use_nat(host: str, ours: str, theirs: str, expected: str) -> None:
    path = explain_path(PathFacts(Address(host, 4000), published=(INSIDE, OUTSIDE), ours=ours, theirs=theirs))
    assert f"{path.kind}: {path.reason}".startswith(expected)


@pytest.mark.parametrize(
    ("ours", "theirs", "reason"),
    [
        ("symmetric", "blocked", "UDP seems blocked for the peer"),
        ("symmetric", "cone", "the NAT of this machine uses a different port for each destination"),
        ("", "", "no DHT has reported the external address of both"),
        ("nat", "nat", "a NAT may be symmetric"),
        ("cone", "of a later version", "a firewall drops it"),
    ],
)
def test_a_relayed_connection_is_reported_with_what_prevents_a_direct_one(ours: str, theirs: str, reason: str) -> None:
    path = explain_path(PathFacts(relay="hub", ours=ours, theirs=theirs))
    assert (path.kind, path.relay) == ("relayed", "hub")
    assert reason in path.reason


def test_doctor_suggests_a_fix_for_peers_that_use_a_relay() -> None:
    near, far = explain_path(PathFacts(Address.parse(INSIDE), is_near=True)), explain_path(PathFacts(relay="hub"))
    direct, relayed = examine_paths([("ship", far), ("new", PeerPath()), *((f"n{n}", near) for n in range(10))])
    assert direct.message.endswith("n7 and 2 more: direct; in the same network")
    assert relayed.message.startswith("ship: relayed by hub; ")
    assert (direct.verdict, relayed.verdict, bool(relayed.remedy)) == (Severity.OK, Severity.NOTE, True)
