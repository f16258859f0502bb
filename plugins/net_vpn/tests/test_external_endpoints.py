import pytest
from kairos_net_vpn.dataplane.messages import PeerStats, SetPeer, Stats
from kairos_net_vpn.members.external_endpoints import OutsideEndpoints, QuerySchedule

from kairos_core import Address

MAPPED = Address("203.0.113.5", 40001)


def test_old_reports_of_peers_do_not_hide_the_endpoint_from_the_dht():
    outside = OutsideEndpoints(Address("203.0.113.5", 7))
    assert outside.told(None, ()) == ("203.0.113.5:7",)
    outside.reported = ("203.0.113.5:8", "203.0.113.5:9")
    assert outside.told(None, ()) == ("203.0.113.5:7", *outside.reported)


def test_a_forwarded_router_port_is_published_first_and_only_once():
    outside = OutsideEndpoints(reported=("203.0.113.5:8", str(MAPPED)))
    assert outside.told(MAPPED, ()) == (str(MAPPED), "203.0.113.5:8")


def test_local_addresses_are_not_published_as_external_endpoints():
    outside = OutsideEndpoints(reported=("192.0.2.7:8", "[2001:db8::7]:8", "203.0.113.5:8"))
    assert outside.told(None, ("192.0.2.7", "2001:db8::7")) == ("203.0.113.5:8",)


def test_reports_from_the_lan_do_not_withdraw_the_endpoint_from_the_dht():
    outside = OutsideEndpoints(Address("203.0.113.5", 7), reported=("192.0.2.7:8",))
    assert outside.told(None, ("192.0.2.7",)) == ("203.0.113.5:7",)


def query_times(schedule, paths, seconds, *, keepalive=15.0, silent=()):
    """Return the times at which a node asks, if it polls every five seconds. `paths` has the path to each peer."""
    peers = {key: SetPeer(key, (), (), keepalive=keepalive) for key in paths}
    stats = Stats(tuple(PeerStats(key, None, None, 0, 0, path=path) for key, path in paths.items()), {})
    return [now for now in seconds[::5] if schedule.is_due(peers, stats, silent, now)]


@pytest.mark.parametrize(("path", "silent"), [(None, ()), ("detour", ()), ("relay AAAA", ()), ("direct", [b"a"])])
def test_a_node_asks_less_and_less_often_while_a_remote_peer_has_no_direct_path(path, silent):
    times = query_times(QuerySchedule(), {b"a": path}, range(2000), silent=silent)
    assert times == [0, 10, 30, 70, 150, 310, 630, 1230, 1830]


def test_a_node_asks_at_once_when_another_peer_loses_its_direct_path():
    schedule = QuerySchedule()
    query_times(schedule, {b"a": "detour", b"b": "direct"}, range(1000))
    assert query_times(schedule, {b"a": "detour", b"b": "detour"}, range(1000, 1040)) == [1000, 1010, 1030]


def test_a_node_does_not_ask_for_direct_paths_or_for_peers_in_its_lan():
    assert query_times(QuerySchedule(), {b"a": "direct"}, range(100)) == []
    assert query_times(QuerySchedule(), {b"a": None}, range(100), keepalive=0.0) == []
