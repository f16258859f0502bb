"""The conformance check for peer services passes the installed services, and rejects faulty ones."""

import asyncio
import json

import pytest

from kairos_core import PeerService
from kairos_core.config import parse_config
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import load_plugins
from kairos_testing import peer_services
from kairos_testing.agents import Network
from kairos_testing.peer_services import check_peer_service


async def test_every_installed_peer_service_passes_the_conformance_check():
    plugins = load_plugins()
    config = parse_config([("a.yaml", Network.new(1).cloud_config())], plugins.sections())
    services = plugins.offers(Kind.PEER_SERVICE)
    assert "forward" in services
    for provider in services.values():
        await check_peer_service(lambda provider=provider: provider.create(config.settings))


async def test_a_service_that_crashes_on_an_invalid_message_fails_the_check():
    class Careless(PeerService):
        async def serve(self, stream, host):
            json.loads(await stream.receive())

    with pytest.raises(json.JSONDecodeError):
        await check_peer_service(Careless)


async def test_a_service_that_never_returns_fails_the_check(monkeypatch):
    class Endless(PeerService):
        async def serve(self, stream, host):
            await asyncio.Future()

    monkeypatch.setattr(peer_services, "END_TIMEOUT", 0.01)
    with pytest.raises(AssertionError, match="keeps running"):
        await check_peer_service(Endless)
