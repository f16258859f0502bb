"""Admin requests that add, show and remove a guest, and the guest's wg-quick file."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import Any

import pytest
from kairos_net_vpn.dataplane.messages import PeerStats, SetPeer, Stats
from kairos_net_vpn.members import delegation, wgquick
from kairos_net_vpn.members.admin_requests import AdminRequests, ThisNode
from kairos_net_vpn.members.report import describe_peer, metrics
from kairos_net_vpn.network import VpnNetwork
from kairos_net_vpn.wireguard.spec import Timing

from kairos_core import NetworkError, PeerId, PeerLink, VpnSettings
from kairos_sdk.overlay import guests
from kairos_sdk.overlay.ula import ula_address
from kairos_testing.networks import FakeNetworkHost, SharedLedger

POOL = IPv4Network("10.1.0.0/29")
KEY = base64.b64encode(bytes([9]) * 32).decode()
OTHER_KEY = base64.b64encode(bytes([10]) * 32).decode()


def make_requests(ledger: SharedLedger, number: int) -> tuple[AdminRequests, FakeNetworkHost]:
    host, address = ledger.host(number), IPv4Address(f"10.1.0.{number}")
    ledger.lease(POOL, address, host.identity.peer_id)
    hosts = ["bad\nPostUp = true", f"192.0.2.{number}"]
    said = {"key": bytes([number]) * 32, "port": 7000, "address": str(address), "hosts": hosts, "guest_rules": True}
    host.publish("vpn", said)
    host.publish("peers", {"name": f"node-{number}\nPostUp = reboot"})
    return AdminRequests(host, ThisNode("kairos0", address, POOL, 7000, 1420, host.secret("vpn psk"))), host


@pytest.fixture
def ledger() -> SharedLedger:
    return SharedLedger()


@pytest.fixture
def requests(ledger: SharedLedger) -> AdminRequests:
    make_requests(ledger, 2)
    return make_requests(ledger, 1)[0]


async def add(requests: AdminRequests, name: str = "phone", key: str = KEY, **fields: Any) -> dict[str, Any]:
    return await requests.handle({"peer_add": {"name": name, "key": key, **fields}})


async def test_adding_a_wireguard_guest_returns_its_connection_settings(
    requests: AdminRequests, ledger: SharedLedger
) -> None:
    answer = await add(requests, keepalive=25)
    assert answer["addresses"] == ["10.1.0.3/29"]
    assert base64.b64decode(answer["psk"]) == guests.guest_psk(ledger.secret("vpn psk"), bytes([9]) * 32)
    assert [(node["endpoint"], node["allowed"]) for node in answer["nodes"]] == [
        ("192.0.2.1:7000", ["10.1.0.1/32"]),
        ("192.0.2.2:7000", ["10.1.0.2/32"]),
    ]
    (entry,) = ledger.topics[guests.GUESTS_TOPIC].values()
    assert guests.parse_guests(entry)["phone"].keepalive == 25


async def test_a_guest_gets_an_ipv6_address_when_ipv6_is_enabled(ledger: SharedLedger) -> None:
    _, host = make_requests(ledger, 1)
    said = host.published("vpn")[host.identity.peer_id]
    host.publish("vpn", {**said, "ipv6": True})
    ula = IPv6Network("fd00:1:2:3::/64")
    node = ThisNode("kairos0", IPv4Address("10.1.0.1"), POOL, 7000, 1420, host.secret("vpn psk"), ula)
    answer = await add(AdminRequests(host, node))
    assert answer["addresses"] == ["10.1.0.2/29", f"{ula_address(ula, IPv4Address('10.1.0.2'))}/64"]
    assert answer["nodes"][0]["allowed"] == ["10.1.0.1/32", f"{ula_address(ula, IPv4Address('10.1.0.1'))}/128"]


async def test_adding_a_guest_again_updates_it_and_keeps_its_address(requests: AdminRequests) -> None:
    first = await add(requests)
    await add(requests, "tablet", OTHER_KEY)
    again = await add(requests, endpoint="192.0.2.77:51820")
    assert again["addresses"] == first["addresses"]
    assert requests.own_peers()["phone"].endpoint == "192.0.2.77:51820"
    assert (await requests.handle({"peer_show": {"name": "phone"}})) == again


async def test_a_guest_keeps_its_access_rules_until_they_are_replaced(
    requests: AdminRequests, ledger: SharedLedger
) -> None:
    assert (await add(requests))["allow"] == ["nodes:53,80,443"]
    (entry,) = ledger.topics[guests.GUESTS_TOPIC].values()
    assert entry["peers"] == {}, "older versions read only this field, and cannot enforce rules"
    for rules in (["nodes:22"], ["all"]):
        assert (await add(requests, allow=rules))["allow"] == rules
        assert (await add(requests, keepalive=25))["allow"] == rules
    (entry,) = ledger.topics[guests.GUESTS_TOPIC].values()
    assert entry == {"peers": {"phone": {"key": bytes([9]) * 32, "address": "10.1.0.3", "keepalive": 25}}}


async def test_a_guest_gets_its_requested_address_only_if_the_address_is_valid(requests: AdminRequests) -> None:
    assert (await add(requests, address="10.1.0.5"))["addresses"] == ["10.1.0.5/29"]
    for address in ("10.1.0.0", "10.1.0.7", "10.2.0.1", "five"):
        with pytest.raises(NetworkError, match=address):
            await add(requests, "tablet", OTHER_KEY, address=address)


async def test_removing_a_guest_deletes_its_ledger_entry_and_address_lease(
    requests: AdminRequests, ledger: SharedLedger
) -> None:
    await add(requests)
    await requests.handle({"peer_remove": {"name": "phone"}})
    assert not ledger.topics[guests.GUESTS_TOPIC]
    assert IPv4Address("10.1.0.3") not in ledger.leases[POOL]
    with pytest.raises(NetworkError, match="no WireGuard guest is named 'phone'"):
        await requests.handle({"peer_remove": {"name": "phone"}})


async def test_a_node_cannot_remove_a_guest_added_by_another_online_node(
    requests: AdminRequests, ledger: SharedLedger
) -> None:
    (other, host), (_, admitting) = make_requests(ledger, 2), make_requests(ledger, 1)
    member = admitting.identity.peer_id
    await add(requests)
    ledger.links[member] = PeerLink(member, None, alive=True)
    admitting.publish("peers", {"name": "node-1"})
    with pytest.raises(NetworkError, match=r"was added on node node-1\..* --via node-1$"):
        await other.handle({"peer_remove": {"name": "phone"}})

    def admitted() -> set[PeerId]:
        entries = host.published(guests.GUESTS_TOPIC)
        peers, _ = guests.admitted_guests(entries, host.leases(POOL), [])
        return {each.admitted_by for each in peers.values()}

    assert admitted() == {member}
    ledger.links[member] = PeerLink(member, None, alive=False)
    await other.handle({"peer_remove": {"name": "phone"}})
    assert admitted() == set()
    assert requests.own_peers() == {}, "nor when that machine is back"
    with pytest.raises(NetworkError, match="removed on another node"):
        await add(requests)
    await add(other)
    assert admitted() == {host.identity.peer_id}
    await other.handle({"peer_remove": {"name": "phone"}})
    assert admitted() == set()


@pytest.mark.parametrize(
    ("fields", "sentence"),
    [
        ({"name": "My Phone"}, "lower-case"),
        ({"key": "short"}, "32 bytes"),
        ({"key": base64.b64encode(bytes([2]) * 32).decode()}, "belongs to the node"),
        ({"endpoint": "router.example:51820"}, "IP address"),
        ({"keepalive": 9999}, "keepalive 9999"),
        ({"allow": ["nodes:0"]}, "invalid access rule 'nodes:0'"),
        ({"allow": "all"}, "must be a list"),
        ({"routes": ["0.0.0.0/0"]}, "Add --allow all"),
        ({"psk": "mine"}, "unknown WireGuard guest field 'psk'"),
    ],
)
async def test_an_invalid_guest_is_rejected_with_an_explanation(
    requests: AdminRequests, fields: dict[str, Any], sentence: str
) -> None:
    with pytest.raises(NetworkError, match=sentence):
        await requests.handle({"peer_add": {"name": "phone", "key": KEY, **fields}})
    assert not requests.own_peers()


async def test_two_guests_cannot_use_the_same_public_key(requests: AdminRequests) -> None:
    await add(requests)
    with pytest.raises(NetworkError, match="is already used by the WireGuard guest 'phone'"):
        await add(requests, "tablet")


@pytest.mark.parametrize(
    "unknown",
    [
        {},
        {"peer_add": {}},
        {"peer_add": 5},
        {"peer_remove": {"name": "a", "b": 1}},
        {"x": 1},
        {"peer_show": {"name": 1}},
    ],
)
async def test_the_error_for_an_unknown_request_lists_the_valid_requests(
    requests: AdminRequests, unknown: dict[str, Any]
) -> None:
    with pytest.raises(NetworkError, match="peer_add"):
        await requests.handle(unknown)


async def test_a_guest_name_cannot_inject_lines_into_the_wg_quick_file(requests: AdminRequests) -> None:
    private, public = wgquick.generate_key()
    answer = await add(requests, key=public, keepalive=25)
    text = wgquick.format_file(answer, private)
    assert "PostUp" not in {line.split(" ")[0] for line in text.splitlines()}
    sections = text.split("[Peer]")
    assert f"PrivateKey = {private}\n" in sections[0]
    assert "Address = 10.1.0.3/29\n" in sections[0]
    assert len(sections) == 3
    for section, endpoint in zip(sections[1:], ("192.0.2.1:7000", "192.0.2.2:7000"), strict=True):
        assert f"Endpoint = {endpoint}\n" in section
        assert "PersistentKeepalive = 25\n" in section
        assert f"PresharedKey = {answer['psk']}\n" in section
    assert wgquick.PLACEHOLDER in wgquick.format_file(answer)


@pytest.mark.parametrize(
    ("handshake", "eager", "state"),
    [(None, True, "waiting"), (None, False, "idle"), (10.0, True, "up"), (175.0, True, "idle")],
)
def test_a_peer_is_reported_as_up_until_its_session_expires(handshake: float | None, eager: bool, state: str) -> None:
    peer = SetPeer(bytes(32), (), ("10.1.0.2",), eager=eager)
    stats = PeerStats(bytes(32), None, handshake, 1, 2)
    assert describe_peer(peer, stats, 6.0, Timing())["state"] == state


def test_metrics_count_peers_sessions_and_bytes() -> None:
    stats = Stats((PeerStats(bytes(32), None, 5.0, 10, 20), PeerStats(bytes(31), None, None, 1, 2)), {})
    assert metrics(stats, Timing()) == {"peers": 2, "sessions": 1, "bytes_sent": 11, "bytes_received": 22}
    assert set(metrics(None, Timing()).values()) == {0}


def test_repr_does_not_show_the_pre_shared_key() -> None:
    node = ThisNode("kairos0", IPv4Address("10.1.0.1"), POOL, 1, 1420, b"secret-secret")
    assert "secret" not in repr(node)


@pytest.fixture
async def bridge(ledger: SharedLedger) -> AsyncIterator[AdminRequests]:
    """A bridge and two nodes: `stays` answers requests, and `old` does not."""
    for number, name in ((3, "old"), (2, "stays")):
        node, host = make_requests(ledger, number)
        host.publish("peers", {"name": name, "kind": "node"})
        ledger.links[host.identity.peer_id] = PeerLink(host.identity.peer_id, None, alive=True)
    serving = asyncio.create_task(node.delegation.serve())
    requests, host = make_requests(ledger, 1)
    host.publish("peers", {"name": "laptop", "kind": "operator"})
    await asyncio.sleep(0)
    yield requests
    serving.cancel()


async def test_kairos_bridge_adds_and_removes_guests_via_a_node(bridge: AdminRequests, ledger: SharedLedger) -> None:
    node = ledger.host(2)
    answer = await bridge.handle({"via": "stays", "peer_add": {"name": "phone", "key": KEY}})
    assert (answer["key"], set(node.published("vpn-peers"))) == (KEY, {node.identity.peer_id})
    await bridge.handle({"via": "stays", "peer_remove": {"name": "phone"}})
    await asyncio.sleep(0)
    assert not any(node.published(topic) for topic in ("vpn-peers", "vpn-requests", "vpn-answers"))


async def test_kairos_bridge_reports_why_a_node_failed_a_guest_request(
    bridge: AdminRequests, monkeypatch: pytest.MonkeyPatch
) -> None:
    for via, reason in (
        ("nobody", "no machine is named"),
        ("stays", "rejected the request: invalid guest name"),
        ("old", "another VPN plugin"),
    ):
        monkeypatch.setattr(delegation, "ANSWER_TIMEOUT", 0 if via == "old" else 60)
        with pytest.raises(NetworkError, match=reason):
            await bridge.handle({"via": via, "peer_add": {"name": "Bad Name", "key": KEY}})


async def test_kairos_bridge_never_asks_an_outdated_node_to_add_a_restricted_guest(
    bridge: AdminRequests, ledger: SharedLedger
) -> None:
    ledger.host(3).publish("vpn", {"key": bytes([3]) * 32})
    with pytest.raises(NetworkError, match="cannot add a WireGuard guest with access rules"):
        await bridge.handle({"via": "old", "peer_add": {"name": "phone", "key": KEY}})
    for rules in (["nodes:22"], ["all"]):
        answer = await bridge.handle({"via": "stays", "peer_add": {"name": "phone", "key": KEY, "allow": rules}})
        assert answer["allow"] == rules


async def test_a_node_accepts_remote_guest_requests_only_from_kairos_bridge(
    bridge: AdminRequests, ledger: SharedLedger
) -> None:
    await bridge.handle({"via": "stays", "peer_add": {"name": "phone", "key": KEY}})
    other, to = ledger.host(3), ledger.host(2).identity.peer_id
    other.publish("vpn-requests", {"to": str(to), "id": "0" * 16, "request": {"peer_remove": {"name": "phone"}}})
    await bridge.handle({"via": "stays", "peer_add": {"name": "tablet", "key": OTHER_KEY}})
    assert set(other.published("vpn-peers")[to]["restricted"]) == {"phone", "tablet"}


async def test_a_guest_file_lists_only_the_bridge_that_added_the_guest(bridge: AdminRequests) -> None:
    on_node = await bridge.handle({"via": "stays", "peer_add": {"name": "phone", "key": KEY}})
    assert [node["name"] for node in on_node["nodes"]] == ["stays", "old"]
    assert [node["name"] for node in (await add(bridge, "tablet", OTHER_KEY))["nodes"]] == ["laptop", "stays", "old"]


async def test_a_bridge_without_a_tunnel_manages_the_guests_of_a_node(
    bridge: AdminRequests, ledger: SharedLedger
) -> None:
    network, host = VpnNetwork(VpnSettings(subnet=POOL, ipv6=False, mtu=1420)), ledger.host(1)
    request, phone = {"peer_add": {"name": "phone", "key": KEY}}, {"name": "phone"}
    with pytest.raises(NetworkError, match="Add: --via old"):
        await network.order_unattached(host, request)
    added = await network.order_unattached(host, {**request, "via": "stays"})
    assert added == await bridge.handle({"peer_show": phone}) == await network.order_unattached(host, request)
    await network.order_unattached(host, {"peer_remove": phone})
    assert not host.published("vpn-peers")
    with pytest.raises(NetworkError, match="has no tunnel"):
        await network.order_unattached(host, {"exit": "stays"})


async def test_a_name_gets_another_key_only_on_request(bridge: AdminRequests, ledger: SharedLedger) -> None:
    await bridge.handle({"via": "stays", "peer_add": {"name": "phone", "key": KEY}})
    again = {"peer_add": {"name": "phone", "key": OTHER_KEY}}
    for place in ({}, {"via": "stays"}, {"via": "old"}):
        with pytest.raises(NetworkError, match="already named 'phone'"):
            await bridge.handle(again | place)
    assert (await bridge.handle({"peer_show": {"name": "phone"}}))["key"] == KEY
    assert (await bridge.handle(again | {"via": "stays", "replace": True}))["key"] == OTHER_KEY


async def test_with_the_private_key_the_answer_has_the_file_and_its_qr_code(bridge: AdminRequests) -> None:
    private, public = wgquick.generate_key()
    request = {"via": "stays", "peer_add": {"name": "phone", "key": public}}
    for wrong in (wgquick.generate_key()[0], "x\nPostUp = true", 5):
        with pytest.raises(NetworkError, match="does not belong"):
            await bridge.handle(request | {"private_key": wrong})
    with pytest.raises(NetworkError, match="guests: none"):
        await bridge.handle({"peer_show": {"name": "phone"}})

    added = await bridge.handle(request | {"private_key": private})

    assert f"PrivateKey = {private}\n" in added["file"]
    assert added["qr_code"]["image"].startswith("data:image/svg+xml")
    assert added["qr_code"]["nodes"] == ["stays", "old"]
    assert await bridge.handle({"peer_show": {"name": "phone"}, "private_key": private}) == added


@pytest.mark.parametrize(
    ("fields", "has_dns"), [({}, True), ({"allow": ["nodes:443"]}, False), ({"routes": ["192.168.7.0/24"]}, False)]
)
async def test_a_guest_gets_the_nodes_that_resolve_all_names_as_dns_servers(
    ledger: SharedLedger, fields: dict[str, Any], has_dns: bool
) -> None:
    make_requests(ledger, 2)[1].publish("names", {"port": 7353, "guests": True})
    requests, host = make_requests(ledger, 1)
    host.publish("names", {"port": 7353})
    assert ("DNS = 10.1.0.2\n" in wgquick.format_file(await add(requests, **fields))) is has_dns


def publish_more(host: FakeNetworkHost, **fields: Any) -> None:
    host.publish("vpn", {**host.published("vpn")[host.identity.peer_id], **fields})


@pytest.mark.parametrize(
    ("fields", "endpoint"),
    [
        ({"hosts": ["10.0.0.2", "192.88.99.1", "3ffe::1"]}, "192.88.99.1:7000"),
        ({"hosts": ["192.168.1.2", "192.168.1.110", "3ffe::1"]}, "192.168.1.2:7000"),
        ({"hosts": ["169.254.0.2", "192.168.1.2"]}, "192.168.1.2:7000"),
        ({"hosts": ["fd00::1", "3ffe::1"]}, "[3ffe::1]:7000"),
        ({"hosts": ["10.0.0.2", "3ffe::1"], "ip_versions": [6]}, "[3ffe::1]:7000"),
    ],
)
async def test_a_guest_gets_the_address_that_it_can_reach(
    ledger: SharedLedger, fields: dict[str, Any], endpoint: str
) -> None:
    requests, host = make_requests(ledger, 1)
    publish_more(host, **fields)
    answer = await add(requests)
    assert [node["endpoint"] for node in answer["nodes"]] == [endpoint]
    assert ("ipv6_only" in answer["warnings"]) == endpoint.startswith("[")


async def test_a_node_with_a_public_address_is_the_first_dns_server(ledger: SharedLedger) -> None:
    for number in (1, 2, 3):
        requests, host = make_requests(ledger, number)
        host.publish("names", {"port": 7353, "guests": True})
    assert "resolves no names at all" in (await add(requests))["warnings"]["private_endpoints"]
    publish_more(host, hosts=["192.88.98.1"])  # nothing is sent to it
    answer = await add(requests)
    assert answer["dns"] == ["10.1.0.3", "10.1.0.1"]
    assert answer["warnings"] == {}


@pytest.mark.parametrize(
    ("names", "entry", "allow", "reason"),
    [
        (None, {}, ["default"], "p2p.dns: true"),
        ({"port": 7353}, {"nft": False}, ["all"], "needs nftables"),
        ({"port": 7353}, {}, ["default"], "no other program on that port"),
        ({"port": 7353, "guests": True}, {}, ["nodes:443"], "--allow nodes:53"),
    ],
)
async def test_a_missing_dns_line_is_explained(
    ledger: SharedLedger, names: dict[str, Any] | None, entry: dict[str, Any], allow: list[str], reason: str
) -> None:
    requests, host = make_requests(ledger, 1)
    host.publish("names", names)
    publish_more(host, guest_port="open", **entry)
    warnings = (await add(requests, allow=allow))["warnings"]
    assert warnings.keys() == {"no_dns"}
    assert reason in warnings["no_dns"]
    assert (await add(requests, allow=allow, routes=["192.168.7.0/24"]))["warnings"] == {}


async def test_the_answer_waits_for_the_firewall_checks_and_names_the_nodes_that_block_a_guest(
    ledger: SharedLedger,
) -> None:
    requests, host = make_requests(ledger, 1)
    publish_more(host, guest_port="unchecked")
    publish_more(make_requests(ledger, 2)[1], port=7002, guest_port="open", nft=False)
    publish_more(make_requests(ledger, 3)[1], port=7003, guest_port=["from a hostile node"])
    adding = asyncio.create_task(add(requests))
    await asyncio.sleep(0)
    publish_more(host, guest_port="blocked")
    warnings = (await adding)["warnings"]
    assert "port: 7000 on node-1?PostUp = reboot. Without p2p.vpn.port" in warnings["firewall"]
    assert "there: 7003 on node-3" in warnings["random_port"]
    assert "reaches nothing on node-2" in warnings["nftables"]
    assert "firewall" not in (await add(requests, endpoint="192.0.2.77:51820", keepalive=25))["warnings"]
