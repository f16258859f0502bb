import asyncio
import socket
import time

import pytest
from kairos_discovery_portmap import discovery as discovery_module
from kairos_discovery_portmap import session as session_module
from kairos_discovery_portmap.discovery import PortmapDiscovery
from kairos_discovery_portmap.gateway import Gateway
from kairos_discovery_portmap.session import Session

from kairos_core import Address
from kairos_testing.discoveries import FakeDiscoveryHost
from kairos_testing.lab.port_control import PortControl
from kairos_testing.ports import free_port

HERE = Gateway("127.0.0.1", "127.0.0.1")


async def test_no_gateway_is_looked_up_if_port_mapping_is_disabled(monkeypatch):
    monkeypatch.setattr(discovery_module, "find_gateway", lambda: pytest.fail("the gateway was looked up"))
    discovery = PortmapDiscovery()
    task = asyncio.create_task(discovery.run(FakeDiscoveryHost("ours", 7373)))
    await asyncio.sleep(0.05)
    assert not task.done()
    assert discovery.mapped(7373) is None
    [finding] = discovery.examine()
    assert (finding.verdict, "KAIROS_PORTMAP" in finding.message) == ("ok", True)
    task.cancel()
    await asyncio.wait([task])


class Router(asyncio.DatagramProtocol):
    """A fake router that listens on the loopback interface."""

    def __init__(self) -> None:
        self.control = PortControl("203.0.113.5", time.monotonic())

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, addr):
        self.transport.sendto(self.control.respond(data, addr[0], time.monotonic()), addr)


@pytest.fixture
async def router(monkeypatch):
    """Run a fake router on a free loopback port, and make the session use it as the default gateway."""
    loop = asyncio.get_running_loop()
    transport, router = await loop.create_datagram_endpoint(Router, local_addr=(HERE.address, 0))
    monkeypatch.setattr(session_module, "PORT", transport.get_extra_info("sockname")[1])
    monkeypatch.setattr(session_module, "find_gateway", lambda: HERE)
    yield router
    transport.close()


async def test_port_mappings_are_deleted_when_port_mapping_stops(router):
    session = Session(HERE, FakeDiscoveryHost("ours", 7373))
    discovery = PortmapDiscovery()
    discovery._session = session
    task = asyncio.create_task(session.run())
    async with asyncio.timeout(30):
        while discovery.mapped(7373) is None or discovery.mapped(51820) is None:  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.01)
    assert discovery.mapped(51820) == Address("203.0.113.5", 51820)
    [finding] = discovery.examine()
    assert finding.message.startswith("127.0.0.1 forwards 203.0.113.5:7373 (UDP")
    task.cancel()
    await asyncio.wait([task])
    async with asyncio.timeout(30):
        while router.control.mappings:  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.01)


async def test_the_client_backs_off_immediately_if_the_router_port_is_closed(monkeypatch):
    monkeypatch.setattr(session_module, "PORT", free_port(socket.SOCK_DGRAM))
    monkeypatch.setattr(session_module, "find_gateway", lambda: HERE)
    session = Session(HERE, FakeDiscoveryHost("ours", 7373))
    task = asyncio.create_task(session.run())
    async with asyncio.timeout(30):
        while not session.client.has_rested:  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.01)
    assert session.client.next_timer() > time.monotonic() + 30
    task.cancel()
    await asyncio.wait([task])
