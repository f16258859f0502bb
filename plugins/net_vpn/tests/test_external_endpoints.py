from kairos_net_vpn.members.external_endpoints import OutsideEndpoints

from kairos_core import Address

MAPPED = Address("203.0.113.5", 40001)


def test_an_endpoint_reported_by_peers_overrides_the_one_from_the_dht():
    outside = OutsideEndpoints(Address("203.0.113.5", 7))
    assert outside.told(None, ()) == ("203.0.113.5:7",)
    outside.reported = ("203.0.113.5:8", "203.0.113.5:9")
    assert outside.told(None, ()) == outside.reported


def test_a_forwarded_router_port_is_published_first_and_only_once():
    outside = OutsideEndpoints(reported=("203.0.113.5:8", str(MAPPED)))
    assert outside.told(MAPPED, ()) == (str(MAPPED), "203.0.113.5:8")


def test_local_addresses_are_not_published_as_external_endpoints():
    outside = OutsideEndpoints(reported=("192.0.2.7:8", "[2001:db8::7]:8", "203.0.113.5:8"))
    assert outside.told(None, ("192.0.2.7", "2001:db8::7")) == ("203.0.113.5:8",)
