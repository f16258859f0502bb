"""WireGuard guests follow a change of the VPN's subnet."""

import base64
from ipaddress import IPv4Network

import pytest
from kairos_net_vpn.members.admin_requests import AdminRequests, ThisNode
from kairos_net_vpn.members.moved_guests import MovedGuests

from kairos_testing.networks import SharedLedger

OLD = "10.1.0.0/24"
NEW = "10.9.0.0/24"


async def start(host, subnet):
    """Do what a node does when it starts with this subnet."""
    pool = IPv4Network(subnet)
    requests = AdminRequests(host, ThisNode("kairos0", await host.lease(pool), pool, 7000, 1420, b"secret"))
    moved = MovedGuests(host, pool, requests)
    await moved.move_once()
    return requests, moved


@pytest.fixture
async def host():
    host = SharedLedger().host(1)
    requests, _ = await start(host, OLD)
    key = base64.b64encode(bytes([9]) * 32).decode()
    await requests.handle({"peer_add": {"name": "phone", "key": key, "address": "10.1.0.77", "keepalive": 25}})
    return host


async def test_a_guest_gets_a_new_address_and_is_reported_until_its_file_is_fetched(host):
    await start(host, NEW)
    requests, moved = await start(host, NEW)
    [finding] = moved.examine()
    assert "from 10.1.0.77 to 10.9.0.2" in finding.message
    assert finding.commands == ("kairos vpn peer show phone",)
    answer = await requests.handle({"peer_show": {"name": "phone"}})
    assert (answer["addresses"], answer["keepalive"]) == (["10.9.0.2/24"], 25)
    assert not list(moved.examine())


@pytest.mark.parametrize("subnets", [["10.1.0.0/16"], [NEW, OLD], [NEW, "10.8.0.0/24", OLD]])
async def test_the_file_of_a_guest_stays_valid_in_a_larger_subnet_and_after_a_return(host, subnets):
    for subnet in subnets:
        requests, moved = await start(host, subnet)
    assert str(requests.own_peers()["phone"].address) == "10.1.0.77"
    assert not list(moved.examine())


async def test_a_guest_for_which_the_new_subnet_has_no_room_is_kept_and_reported(host):
    pool = IPv4Network("10.9.0.0/30")
    host.ledger.lease(pool, pool[2], host.ledger.host(2).identity.peer_id)
    requests, moved = await start(host, str(pool))
    [finding] = moved.examine()
    assert "phone has no address in 10.9.0.0/30" in finding.message
    assert "phone" in requests.own_peers()
