"""The routes that the plugin `service_route` wants."""

from ipaddress import ip_network

import pytest

from kairos_app.builtin.service_route import PROTOCOL, missing_routes
from kairos_core.host.lan_addresses import LanAddress
from kairos_core.host.netlink import Route

SERVICES = ("10.43.0.0/16", "fd43::/112")
LAN = (LanAddress("eth0", "192.168.1.7"), LanAddress("eth1", "fd00::7"))


@pytest.mark.parametrize(
    ("present", "interfaces"),
    [
        ((), ["eth0", "eth1"]),
        (("0.0.0.0/0",), ["eth1"]),
        (("10.0.0.0/8", "::/0"), []),
        (SERVICES, []),
        (("10.43.0.0/24", "192.168.1.0/24"), ["eth0", "eth1"]),
    ],
)
def test_a_network_gets_a_route_only_if_no_other_covers_it(present, interfaces):
    routes = [Route("wlan0", ip_network(each), protocol=3) for each in present]
    assert [each.interface for each in missing_routes(SERVICES, routes, LAN)] == interfaces


def test_an_own_route_stays_wanted_and_an_ip_version_without_an_address_gets_none():
    [route] = missing_routes(SERVICES, (), LAN[:1])
    assert route.protocol == PROTOCOL
    assert list(missing_routes(SERVICES, [route], LAN[:1])) == [route]
