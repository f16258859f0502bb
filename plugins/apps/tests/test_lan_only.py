"""The note about names that resolve to the LAN address of the user's load balancer."""

from ipaddress import IPv4Network

import pytest
from kairos_apps.lan_only import examine_lan_only
from kairos_apps.listing import TOPIC

from kairos_core import ClusterInfo, Member, PeerId
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_testing.jobs import FakeJobHost

LAN = "192.168.50.240"


class HostInVpn(FakeJobHost):
    vpn_subnet = IPv4Network("10.1.0.0/24")


class BridgeWithoutTunnel(FakeJobHost):
    is_bridge = True


def notes(directory, addresses, routes, kind=HostInVpn, pool=None):
    master = Member(PeerId(b"\1" * 32), "node-2", "kairos", "10.1.0.2", is_in_vpn=True)
    host = kind(directory)
    host.others = [master]
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({master.peer}))
    rows = [[name, 0, "", False] for name in ("wiki.kairos", "shop.kairos")]
    host.topics[TOPIC] = {master.peer: {"hosts": rows, "addresses": [addresses]}}
    host.topics[VPN_TOPIC] = {master.peer: {"routes": routes}}
    return list(examine_lan_only(host, pool))


@pytest.mark.parametrize("routes", [[], ["0.0.0.0/0"], ["192.168.7.0/24", "fd00::/64", None], 7])
def test_all_applications_with_a_lan_address_share_one_note(tmp_path, routes):
    [note] = notes(tmp_path, [LAN, "nonsense"], routes)
    assert note.verdict == "note"
    assert f"shop.kairos resolves to {LAN}" in note.message
    assert "2 applications" in note.message


@pytest.mark.parametrize(
    ("addresses", "routes"), [([], []), (["10.1.0.2", LAN], []), (["11.0.0.1"], []), ([LAN], [f"{LAN}/32"])]
)
def test_an_address_that_works_everywhere_needs_no_note(tmp_path, addresses, routes):
    assert not notes(tmp_path, addresses, routes)


@pytest.mark.parametrize(("pool", "count"), [("10.1.0.0/24", 1), ("10.9.0.0/24", 0)])
def test_a_bridge_without_a_tunnel_uses_the_configured_range_if_the_machines_do(tmp_path, pool, count):
    assert len(notes(tmp_path, [LAN], [], BridgeWithoutTunnel, IPv4Network(pool))) == count
