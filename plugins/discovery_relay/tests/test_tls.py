"""A relay with TLS, for networks that block other protocols."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from kairos_discovery_relay.client import link
from kairos_discovery_relay.discovery import RelayDiscovery, RelaySettings
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import MAX_DATA, Purpose
from kairos_discovery_relay.server.listening import load_certificate

from kairos_core import ConfigError
from kairos_testing.discoveries import FakeDiscoveryHost


async def test_datagrams_and_streams_go_through_tls(running: Any, pair: tuple[str, str]) -> None:
    async with running(tls=load_certificate(*pair)) as site:
        a, b = await site.meet("a", "b")
        a.send("b", bytes(MAX_DATA - 1))
        assert len((await b.receive()).data) == MAX_DATA - 1
        caller = await site.stream(Purpose.CALL, "a", "b")
        await b.receive()
        answerer = await site.stream(Purpose.ANSWER, "b", "a")
        question = bytes(300_000)
        caller.writer.write(question)
        assert await answerer.reader.readexactly(len(question)) == question
        answerer.writer.write(b"answer")
        answerer.writer.close()
        assert await caller.reader.read() == b"answer"
        assert site.relay.drops == {}


async def test_the_client_detects_whether_a_relay_uses_tls(
    running: Any, pair: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link, "CHALLENGE", 0.2)
    monkeypatch.setattr(link, "MIN_RETRY", 0.01)
    async with running() as plain, running(tls=load_certificate(*pair)) as secured:
        relays = f"127.0.0.1:{plain.port}", f"127.0.0.1:{secured.port}"
        discovery = RelayDiscovery(RelaySettings(relays=relays))
        task = asyncio.create_task(discovery.run(FakeDiscoveryHost("ours", 7001)))
        async with asyncio.timeout(60):
            while not (plain.relay.rooms.members and secured.relay.rooms.members):  # noqa: ASYNC110 - there is no event
                await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.wait([task])


async def test_a_tls_relay_refuses_a_client_that_does_not_use_tls(running: Any, pair: tuple[str, str]) -> None:
    async with running(tls=load_certificate(*pair)) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        while await reader.read(100):
            pass
        writer.close()
        async with asyncio.timeout(60):
            while site.relay.connections:  # noqa: ASYNC110 - the relay has no events for tests
                await asyncio.sleep(0.01)
        assert (site.relay.drops, site.relay.hosts.connections) == ({RelayDrop.MALFORMED: 1}, 0)


def test_an_unusable_certificate_gives_an_error_with_the_file_name(pair: tuple[str, str], tmp_path: Path) -> None:
    certificate, key = pair
    with pytest.raises(ConfigError, match=r"cannot use the certificate .*cert\.pem .* No such file"):
        load_certificate(certificate, str(tmp_path / "none"))
    with pytest.raises(ConfigError, match="OpenSSL rejects them"):
        load_certificate(key, certificate)
