"""Which addresses and domains belong to the internet."""

from ipaddress import ip_address, ip_interface

import pytest

from kairos_core.host.lan_addresses import LanAddress
from kairos_sdk.firewall.internet import private_networks


def admits(own: list[str], source: str) -> bool:
    lan = [LanAddress("eth0", str(each.ip), each.network) for each in map(ip_interface, own)]
    return any(ip_address(source) in network for network in private_networks(lan))


@pytest.mark.parametrize("source", ["192.168.9.9", "10.0.0.3", "100.101.1.1", "fd00::1", "2a01:1::99"])
def test_a_home_admits_private_addresses_and_its_own_ipv6_prefix(source: str) -> None:
    assert admits(["192.168.1.7/24", "2a01:1::7/64"], source)


@pytest.mark.parametrize("source", ["1.2.3.5", "2a01:1::99", "8.8.8.8"])
def test_a_rented_server_does_not_admit_the_other_customers_of_its_subnet(source: str) -> None:
    assert not admits(["1.2.3.4/20", "2a01:1::7/64"], source)
    assert not admits(["2a01:1::7/64"], source)
