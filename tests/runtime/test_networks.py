import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import IPv4Network

import pytest

from kairos_core.crypto.keyring import Keyring
from kairos_core.errors import NetworkError
from kairos_core.interfaces import Network, NetworkHost
from kairos_core.ledger.buckets import LEASES
from kairos_core.model import Attachment
from kairos_core.runtime import network_host
from kairos_core.runtime import networks as networks_module
from kairos_core.runtime import node_ip as node_address_module
from kairos_core.runtime.networks import NetworkRunner
from kairos_core.runtime.plugin_hosts import NodeCallbacks
from kairos_testing.transports import token_for_test

POOL = IPv4Network("10.1.0.0/24")
LAN = Attachment("eth0", "192.0.2.7")


class FakeNetwork(Network):
    """A fake network: it leases an address unless given an attachment, and raises the given failures."""

    def __init__(self, name: str, log: list[str], *failures: Exception, attachment: Attachment | None = None) -> None:
        self.name, self.log, self.failures, self.attachment = name, log, list(failures), attachment

    @asynccontextmanager
    async def attach(self, host: NetworkHost) -> AsyncIterator[Attachment]:
        if self.failures:
            self.log.append(f"{self.name} fails")
            raise self.failures.pop(0)
        attachment = self.attachment or Attachment("vpn0", str(await host.lease(POOL)))
        self.log.append(f"{self.name} up")
        yield attachment
        self.log.append(f"{self.name} down")


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    monkeypatch.setattr(network_host, "INTRODUCTION", 0.01)
    monkeypatch.setattr(network_host, "LEASE_PAUSE", 0.001)
    monkeypatch.setattr(networks_module, "ATTACH_AGAIN", 0.01)
    monkeypatch.setattr(node_address_module, "lan_attachment", lambda towards: LAN)


@pytest.fixture
async def run(world, tmp_path):
    """Return a function that runs networks on a node, and returns the peer and its attachments."""
    tasks = []

    async def start(*networks: tuple[Network, bool], **callbacks):
        peer = await world.peer("one")
        runner = NetworkRunner(peer.driver, Keyring(token_for_test()), networks, tmp_path, NodeCallbacks(**callbacks))
        tasks.append(asyncio.create_task(runner.run()))
        return peer, runner.attachments

    yield start
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_network_plugins_start_in_order_and_the_first_provides_the_node_address(run):
    log: list[str] = []
    eip = FakeNetwork("eip", log, attachment=Attachment("eth0", "192.0.2.7", endpoint="192.0.2.99"))
    peer, attachments = await run((FakeNetwork("vpn", log), True), (eip, True))
    await peer.until(lambda: attachments.used)
    assert log == ["vpn up", "eip up"]
    assert (attachments.used.interface, attachments.used.endpoint) == ("vpn0", "192.0.2.99")
    assert attachments.address == attachments.used.node_ip
    assert attachments.address.startswith("10.1.0.")


async def test_kubernetes_uses_the_lan_if_the_vpn_is_not_meant_for_kubernetes(run):
    peer, attachments = await run((FakeNetwork("vpn", []), False))
    await peer.until(lambda: attachments.used)
    assert attachments.used == LAN
    assert attachments.address.startswith("10.1.0.")


async def test_the_lan_is_used_if_there_is_no_network_plugin(run):
    peer, attachments = await run()
    await peer.until(lambda: attachments.used)
    assert (attachments.used, attachments.address) == (LAN, LAN.node_ip)


@pytest.mark.parametrize("failure", [NetworkError("no tunnel here"), RuntimeError("a mistake of the plugin")])
async def test_a_failed_network_plugin_is_retried_after_earlier_ones_are_stopped(run, failure):
    log: list[str] = []
    networks = FakeNetwork("vpn", log, attachment=Attachment("vpn0", "10.1.0.1")), FakeNetwork("eip", log, failure)
    told: list[str | None] = []
    peer, attachments = await run(*((network, True) for network in networks))
    attachments.changed = lambda: (told.append(attachments.error), peer.driver.wake())
    await peer.until(lambda: attachments.used)
    assert log[:2] == ["vpn up", "eip fails"]
    assert log[-2:] == ["vpn up", "eip up"]
    assert str(failure) in (told[0] or "")
    assert attachments.error is None


async def test_a_node_that_loses_its_address_rejoins_the_network_with_a_new_one(run, world):
    log: list[str] = []
    peer, attachments = await run((FakeNetwork("vpn", log), True))
    await peer.until(lambda: attachments.used)
    before = attachments.address
    other = await world.peer("other")
    other.driver.publish(LEASES, f"{before}/{other.id}", {"renewals": 9})
    await world.meet(peer, other)
    await peer.until(lambda: attachments.address not in (None, before))
    assert log == ["vpn up", "vpn down", "vpn up"]


async def test_a_node_without_a_lan_address_waits_and_reports_it(run, monkeypatch):
    monkeypatch.setattr(node_address_module, "lan_attachment", lambda towards: Attachment())
    peer, attachments = await run()
    await peer.until(lambda: attachments.error)
    assert "plug in a cable" in attachments.error
    assert attachments.used is None


def claims(peer) -> list[str]:
    return [entry.key.partition("/")[0] for entry in peer.driver.entries(LEASES) if entry.author == peer.id]


@pytest.mark.parametrize(
    ("address", "is_overlay", "is_leased", "subnet"),
    [
        pytest.param("127.0.0.1", True, True, IPv4Network("127.0.0.0/8"), id="the interface's subnet"),
        pytest.param("10.1.0.9", True, True, POOL, id="the configured subnet"),
        pytest.param("198.51.100.9", True, True, None, id="an unknown subnet"),
        pytest.param("2001:db8::9", True, False, None, id="IPv6"),
        pytest.param("10.1.0.9", False, False, None, id="not an overlay"),
    ],
)
async def test_the_node_leases_the_address_of_an_overlay(run, address, is_overlay, is_leased, subnet):
    network = FakeNetwork("other", [], attachment=Attachment("over0", address))
    peer, attachments = await run((network, True), overlays=[network] if is_overlay else [], vpn_subnet=POOL)
    await peer.until(lambda: attachments.used)
    assert claims(peer) == ([address] if is_leased else [])
    assert attachments.subnet == subnet


async def test_an_overlay_keeps_a_disputed_address_and_releases_its_former_one(run, world):
    log: list[str] = []
    network = FakeNetwork("overlay", log, attachment=Attachment("over0", "10.1.0.9"))
    peer, attachments = await run((network, True), overlays=[network])
    former = await world.peer("former")
    former.driver.publish(LEASES, f"10.1.0.9/{former.id}", {"renewals": 9})
    await world.meet(peer, former)
    await peer.until(lambda: peer.driver.get(LEASES, f"10.1.0.9/{former.id}"))
    peer.driver.publish(LEASES, f"10.1.0.3/{peer.id}", {"renewals": 0})
    await peer.until(lambda: claims(peer) == ["10.1.0.9"])
    assert (attachments.address, log) == ("10.1.0.9", ["overlay up"])
