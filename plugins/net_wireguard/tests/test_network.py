"""The running `wireguard` plugin: its interface, ledger entry, kernel peers and cleanup."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Any

import pytest
from kairos_net_wireguard import network, node
from kairos_net_wireguard.network import WireGuardNetwork

from kairos_core import Address, NetworkError, PodNetworks, Severity, VpnSettings
from kairos_core.net.prefixes import ConnectedNetwork
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay import local_pods
from kairos_sdk.overlay.attachment import ports_to_try
from kairos_sdk.overlay.lan import Lan
from kairos_sdk.overlay.subnets import MAX_ACCEPTED
from kairos_testing.networks import FakeNetworkHost, SharedLedger

POOL = IPv4Network("10.1.0.0/24")


@pytest.fixture(autouse=True)
def lan(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fake a machine with one LAN address, and remove all delays."""
    found = Lan(("192.0.2.1",), 1500, (ConnectedNetwork("eth0", IPv4Network("192.0.2.0/24")),))
    for module in (network, node):
        monkeypatch.setattr(module, "read_lan", lambda tunnel: found)
    monkeypatch.setattr(network, "has_ipv6", lambda: True)
    monkeypatch.setattr(node, "want_loose_reverse_path", lambda kernel, tunnel: "")
    monkeypatch.setattr(local_pods, "ROUTE_DELAY", 0)
    monkeypatch.setattr(node, "DEBOUNCE", 0)


@pytest.fixture
def ledger() -> SharedLedger:
    return SharedLedger()


async def until(condition: Callable[[], Any]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - a fake kernel sends no notices
            await asyncio.sleep(0.01)


def other(ledger: SharedLedger, number: int = 2, **more: Any) -> FakeNetworkHost:
    """Add a node that uses the `vpn` plugin to the ledger."""
    host = ledger.host(number, Address(f"192.0.2.{number}", 7373))
    ledger.lease(POOL, IPv4Address(f"10.1.0.{number}"), host.identity.peer_id)
    key = host.identity.exchange_key("vpn").public_key().public_bytes_raw()
    host.publish("vpn", {"key": key, "records": 2, "port": 4000, "hosts": [f"192.0.2.{number}"], "ipv6": True, **more})
    return host


def test_a_node_prefers_its_previous_port_and_then_the_usual_one(ledger: SharedLedger, tmp_path: Path) -> None:
    host = ledger.host(1, directory=tmp_path)
    assert ports_to_try(host, VpnSettings()) == (7376, 0)
    host.publish("vpn", {"key": b"", "last_port": 4711})
    assert ports_to_try(host, VpnSettings()) == (4711, 7376, 0)
    assert ports_to_try(host, VpnSettings(port=7400)) == (7400,)


async def test_the_published_key_address_and_port_match_the_interface(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path
) -> None:
    host = ledger.host(1, directory=tmp_path)
    host.publish("vpn", {"key": b"", "last_port": 4711})
    async with WireGuardNetwork().attach(host) as attachment:
        (interface,) = interfaces
        assert (attachment.interface, attachment.node_ip) == ("kairos0", "10.1.0.1")
        assert attachment.made.endswith(f".{interface.state.index}")
        assert interface.settings.addresses[0] == IPv4Interface("10.1.0.1/24")
        assert interface.settings.private_key == host.identity.exchange_key("vpn").private_bytes_raw()
        assert interface.settings.mtu == 1420
        entry = host.published("vpn")[host.identity.peer_id]
        assert entry == {
            "key": host.identity.exchange_key("vpn").public_key().public_bytes_raw(),
            "port": 4711, "address": "10.1.0.1", "hosts": ["192.0.2.1"], "ipv6": True, "routes": [],
        }  # fmt: skip
    assert interface.state is None
    assert host.published("vpn")[host.identity.peer_id] == {"key": entry["key"], "last_port": 4711}


async def test_a_node_is_a_wireguard_peer_only_while_its_vpn_ledger_entry_exists(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path
) -> None:
    host = ledger.host(1, directory=tmp_path)
    wireguard = WireGuardNetwork()
    async with wireguard.attach(host):
        peer = other(ledger)
        (interface,) = interfaces
        await until(lambda: interface.state.peers)
        (known,) = interface.state.peers.values()
        assert known.key == peer.identity.exchange_key("vpn").public_key().public_bytes_raw()
        assert (known.psk, known.endpoint) == (ledger.secret("vpn psk"), Address("192.0.2.2", 4000))
        ula = ledger.secret("vpn ula")[:5].hex()
        assert {str(prefix) for prefix in known.allowed} == {
            "10.1.0.2/32",
            f"fd{ula[:2]}:{ula[2:6]}:{ula[6:]}::a01:2/128",
        }
        await until(lambda: wireguard.state()["peers"] == 1)
        peer.publish("vpn", None)
        await until(lambda: not interface.state.peers)


async def test_routes_to_the_pod_networks_of_other_nodes_are_added(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = ledger.host(1, directory=tmp_path)
    given = PodNetworks("kairos0", ("10.42.0.0/24",), ("10.42.0.0/16",))
    monkeypatch.setattr(FakeNetworkHost, "pods", given)
    monkeypatch.setattr(node, "read_sources", lambda own: {4: own[0][0]})
    other(ledger, pods={"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]})
    wireguard = WireGuardNetwork()
    async with wireguard.attach(host):
        (interface,) = interfaces
        await until(lambda: interface.routes)
        assert {str(prefix) for prefix in interface.routes} == {"10.42.1.0/25", "10.42.1.128/25"}
        assert set(interface.routes.values()) == {IPv4Address("10.42.0.0")}
        await until(lambda: wireguard.state()["pods"] == 1)
        entry = host.published("vpn")[host.identity.peer_id]
        assert entry["pods"] == {"own": ["10.42.0.0/24"], "ranges": ["10.42.0.0/16"]}


async def test_pod_routes_are_added_immediately_in_a_cluster_without_flannel(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_pods, "ROUTE_DELAY", 3600)
    monkeypatch.setattr(FakeNetworkHost, "is_needed", True)
    host, wireguard = ledger.host(1, directory=tmp_path), WireGuardNetwork()
    other(ledger, pods={"own": ["192.0.4.0/24"], "ranges": ["192.0.0.0/16"]})
    for given in (PodNetworks("kairos0", ("192.0.3.0/24",), ("192.0.0.0/16",), has_fallback=False), None):
        monkeypatch.setattr(FakeNetworkHost, "pods", given)
        async with wireguard.attach(host):
            await until(lambda: wireguard.state()["pods"] == 1)
            assert interfaces[-1].routes == dict.fromkeys(IPv4Network("192.0.4.0/24").subnets())
            assert host.published("vpn")[host.identity.peer_id]["pods"]["fallback"] is False
            finding = wireguard.examine()[-1]
            assert (finding.verdict, finding.message) == (Severity.WRONG, "the pod range overlaps 192.0.2.0/24 of eth0")


async def test_the_wireguard_plugin_accepts_more_subnet_routes_than_the_vpn_plugin(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path
) -> None:
    nodes = range(2, 3 + MAX_ACCEPTED // MAX_ROUTES)
    for number in nodes:
        other(ledger, number, routes=[f"10.{number}.{each}.0/24" for each in range(MAX_ROUTES)])
    wireguard = WireGuardNetwork(VpnSettings.checked({"accept_routes": "all"}))
    async with wireguard.attach(ledger.host(1, directory=tmp_path)):
        await until(lambda: interfaces[0].routes)
        assert len(interfaces[0].routes) == len(nodes) * MAX_ROUTES > MAX_ACCEPTED


async def test_stopping_the_plugin_keeps_the_interface_if_kubernetes_still_runs(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = ledger.host(1, directory=tmp_path)
    monkeypatch.setattr(FakeNetworkHost, "is_needed", True)
    async with WireGuardNetwork().attach(host):
        (interface,) = interfaces
    assert interface.state is not None
    assert "port" in host.published("vpn")[host.identity.peer_id]


async def test_a_deleted_interface_is_recreated_and_the_agent_is_notified(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = ledger.host(1, directory=tmp_path)
    renewed = asyncio.Event()
    monkeypatch.setattr(FakeNetworkHost, "is_needed", True)
    monkeypatch.setattr(FakeNetworkHost, "renew", lambda _: renewed.set())
    wireguard = WireGuardNetwork()
    async with wireguard.attach(host):
        (interface,) = interfaces
        interface.state = None
        assert "kairos0 is down or missing" in wireguard.examine()[0].message
        ledger.notify()
        async with asyncio.timeout(60):
            await renewed.wait()
        assert interface.configured == interface.state.index


async def test_the_status_report_has_the_same_keys_as_the_vpn_plugins_report(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.time, "time", lambda: 1000.0)
    wireguard = WireGuardNetwork()
    assert wireguard.state() == {}
    async with wireguard.attach(ledger.host(1, directory=tmp_path)):
        peer = other(ledger)
        peer.publish("peers", {"name": "edge-2"})
        (interface,) = interfaces
        await until(lambda: interface.state.peers)
        heard = {
            key: replace(known, handshake=990.0, sent=5, received=7) for key, known in interface.state.peers.items()
        }
        interface.state = replace(interface.state, peers=heard)
        ledger.notify()
        await until(lambda: wireguard.state()["sessions"] == 1)
        state = wireguard.state()
        assert {name: state[name] for name in ("peers", "bytes_sent", "bytes_received", "mtu")} == {
            "peers": 1, "bytes_sent": 5, "bytes_received": 7, "mtu": 1420,
        }  # fmt: skip
        (member,) = state["members"]
        assert (member["name"], member["state"], member["handshake"]) == ("edge-2", "up", 10.0)
        assert (member["endpoint"], member["sent"], member["received"]) == ("192.0.2.2:4000", 5, 7)
        assert [finding.verdict.value for finding in wireguard.examine()] == ["ok", "ok"]
        assert repr(ledger.secret("vpn psk")) not in repr((interface.state, interface.settings, state))


async def test_a_change_that_the_kernel_rejects_is_retried_and_logged_once(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    wireguard = WireGuardNetwork()
    async with wireguard.attach(ledger.host(1, directory=tmp_path)):
        (interface,) = interfaces
        apply = interface.apply

        def refuse(changes: object) -> None:
            raise NetworkError("the kernel refuses the peer")

        interface.apply = refuse
        other(ledger)
        await until(lambda: any("refuses" in finding.message for finding in wireguard.examine()))
        interface.apply = apply
        ledger.notify()
        await until(lambda: interface.state.peers)
    assert caplog.text.count("refuses the peer") == 1


async def test_no_interface_is_created_when_the_create_setting_is_false(ledger: SharedLedger, interfaces: Any) -> None:
    wireguard = WireGuardNetwork(VpnSettings(create=False))
    async with wireguard.attach(ledger.host(1)) as attachment:
        assert attachment.interface is None
    assert not interfaces
    assert wireguard.preview().interface is None


async def test_a_vpn_address_pool_that_overlaps_a_local_network_is_refused(
    ledger: SharedLedger, interfaces: Any
) -> None:
    wireguard = WireGuardNetwork(VpnSettings(subnet=IPv4Network("192.0.2.0/25")))
    with pytest.raises(
        NetworkError, match=r"overlap the network 192\.0\.2\.0/24 of eth0.*Set another p2p\.vpn\.subnet"
    ):
        async with wireguard.attach(ledger.host(1)):
            pass
    assert any("overlap" in finding.message for finding in wireguard.examine())


async def test_a_vpn_address_in_use_is_replaced_only_if_dhcp_is_enabled(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path
) -> None:
    other(ledger, 5)
    host = ledger.host(1, directory=tmp_path)
    async with WireGuardNetwork(VpnSettings(env={"ADDRESS": "10.1.0.5/24"})).attach(host) as attachment:
        assert attachment.node_ip not in (None, "10.1.0.5")
    with pytest.raises(NetworkError, match=r"10\.1\.0\.5 is held by"):
        async with WireGuardNetwork(VpnSettings(env={"ADDRESS": "10.1.0.5/24", "DHCP": "false"})).attach(host):
            pass


def test_the_preview_shows_a_placeholder_for_an_address_that_is_not_leased_yet() -> None:
    assert WireGuardNetwork().preview().node_ip == "<an address of 10.1.0.0/24>"


async def test_a_forwarded_router_port_is_published_while_the_mapping_exists(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, forwarded = ledger.host(1, directory=tmp_path), dict[int, Address]()
    monkeypatch.setattr(host, "mapped", forwarded.get)
    monkeypatch.setattr(node, "UPKEEP_INTERVAL", 0.01)
    async with WireGuardNetwork().attach(host):
        forwarded[interfaces[0].state.port] = Address("203.0.113.5", 40012)
        await until(lambda: host.published("vpn")[host.identity.peer_id].get("seen") == ["203.0.113.5:40012"])
        forwarded.clear()
        await until(lambda: "seen" not in host.published("vpn")[host.identity.peer_id])


async def test_the_pre_shared_key_between_nodes_changes_after_a_secret_rotation(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with WireGuardNetwork().attach(ledger.host(1, directory=tmp_path)):
        peer, (interface,) = other(ledger), interfaces
        await until(lambda: interface.state.peers)
        monkeypatch.setattr(FakeNetworkHost, "current_secret", lambda _host, _purpose: b"n" * 32)
        peer.publish("peers", {"proof": b"new"})
        await until(lambda: [known.psk for known in interface.state.peers.values()] == [b"n" * 32])


@pytest.mark.system
async def test_a_restricted_guest_gets_allowed_ips_only_after_its_firewall_rules_load(
    ledger: SharedLedger, interfaces: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nft = tmp_path / "nft"  # the real one, in a network namespace of its own
    monkeypatch.setattr("shutil.which", lambda *_, **__: str(nft) if nft.exists() else None)
    admitting, old, new = other(ledger), bytes([8]) * 32, bytes([9]) * 32
    for address in ("10.1.0.8", "10.1.0.9"):
        ledger.lease(POOL, IPv4Address(address), admitting.identity.peer_id)
    restricted = {"new": {"key": new, "address": "10.1.0.9", "allow": ["nodes:443"]}}
    admitting.publish("vpn-peers", {"peers": {"old": {"key": old, "address": "10.1.0.8"}}, "restricted": restricted})
    wireguard = WireGuardNetwork()
    async with wireguard.attach(ledger.host(1, directory=tmp_path)):
        await until(lambda: any("nft is missing" in finding.message for finding in wireguard.examine()))
        peers = interfaces[0].state.peers
        assert IPv4Network("10.1.0.8/32") in peers[old].allowed
        assert not peers[new].allowed
        shown = {
            each["name"]: (each["allow"], each["blocked"]) for each in wireguard.state()["members"] if "allow" in each
        }
        assert shown == {"old": (["all"], False), "new": (["nodes:443"], True)}
        nft.write_text('#!/bin/sh\nexec unshare -n /usr/sbin/nft "$@"\n')
        nft.chmod(0o700)
        await until(lambda: IPv4Network("10.1.0.9/32") in interfaces[0].state.peers[new].allowed)
        script = tmp_path / "kairos_guests_kairos0"
        assert "ip saddr { 10.1.0.9/32 } jump" in script.read_text()
    assert not script.exists()
