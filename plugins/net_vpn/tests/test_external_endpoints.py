from kairos_net_vpn.members.external_endpoints import OutsideEndpoints

from kairos_core import Address

MAPPED = Address("203.0.113.5", 40001)


def test_where_peers_see_this_node_counts_more_than_where_the_dht_did():
    outside = OutsideEndpoints(Address("203.0.113.5", 7))
    assert outside.told(None, ()) == ("203.0.113.5:7",)
    outside.reported = ("203.0.113.5:8", "203.0.113.5:9")
    assert outside.told(None, ()) == outside.reported


def test_the_port_that_a_router_forwards_comes_first_and_once():
    outside = OutsideEndpoints(reported=("203.0.113.5:8", str(MAPPED)))
    assert outside.told(MAPPED, ()) == (str(MAPPED), "203.0.113.5:8")


def test_own_addresses_are_published_elsewhere():
    outside = OutsideEndpoints(reported=("192.0.2.7:8", "[2001:db8::7]:8", "203.0.113.5:8"))
    assert outside.told(None, ("192.0.2.7", "2001:db8::7")) == ("203.0.113.5:8",)
