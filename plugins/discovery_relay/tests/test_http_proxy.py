"""A node reaches its relay through the proxy in HTTPS_PROXY."""

import asyncio
from base64 import b64encode
from contextlib import asynccontextmanager, closing, suppress

import pytest
from kairos_discovery_relay.client import link
from kairos_discovery_relay.client.http_proxy import open_tunnel
from kairos_discovery_relay.discovery import RelayDiscovery, RelaySettings
from kairos_discovery_relay.server.listening import load_certificate

from kairos_core import Address
from kairos_testing.discoveries import FakeDiscoveryHost
from kairos_testing.ports import free_port

RELAY = Address("relay.invalid", 443)
ESTABLISHED = b"HTTP/1.0 200 Connection established\r\n\r\n"


async def copy(reader, writer):
    with closing(writer), suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(data)


@asynccontextmanager
async def proxy(response, port=None):
    """Give each request this response, and then connect it to a local port. Provide the URL and the requests."""
    requests = []

    async def handle(reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):  # a client may stop at any time
            requests.append((await reader.readuntil(b"\r\n\r\n")).decode())
            writer.write(response)
            if port:
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    async with asyncio.TaskGroup() as tasks:
        server = await asyncio.start_server(lambda *streams: tasks.create_task(handle(*streams)), "127.0.0.1", 0)
        async with server:
            yield f"http://me:s3%40cret@127.0.0.1:{server.sockets[0].getsockname()[1]}", requests


async def run_client(relay, is_done):
    discovery = RelayDiscovery(RelaySettings(relays=(relay,)))
    task = asyncio.create_task(discovery.run(FakeDiscoveryHost("ours", 7001)))
    try:
        async with asyncio.timeout(60):
            while not is_done(" ".join(each.message for each in discovery.examine())):  # noqa: ASYNC110 - no event
                await asyncio.sleep(0.01)
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch):
    monkeypatch.setattr(link, "MIN_RETRY", 0.01)


@pytest.mark.parametrize("has_tls", [False, True])
async def test_the_proxy_gets_its_login_and_resolves_the_name(running, pair, monkeypatch, has_tls):
    if has_tls:
        monkeypatch.setattr(link, "CHALLENGE", 1.0)
    tls = load_certificate(*pair) if has_tls else None
    async with running(tls=tls) as site, proxy(ESTABLISHED, site.port) as (url, requests):
        monkeypatch.setenv("https_proxy", url)
        monkeypatch.setenv("no_proxy", "")
        await run_client(str(RELAY), lambda _: site.relay.rooms.members)
    assert requests[0].startswith("CONNECT relay.invalid:443 HTTP/1.1\r\n")
    assert f"Proxy-Authorization: Basic {b64encode(b'me:s3@cret').decode()}\r\n" in requests[0]


@pytest.mark.parametrize("response", [b"HTTP/1.1 403 Forbidden\r\n\r\n", ESTABLISHED], ids=["refuses", "cuts"])
async def test_a_relay_that_the_proxy_does_not_allow_is_reached_directly(running, monkeypatch, response):
    async with running() as site, proxy(response) as (url, requests):
        monkeypatch.setattr(link, "proxy_for", lambda _: url)
        await run_client(f"127.0.0.1:{site.port}", lambda _: site.relay.rooms.members)
    assert requests


async def test_doctor_gives_the_reasons_for_both_routes(monkeypatch):
    async with proxy(b"HTTP/1.1 407 Who?\r\n\r\n") as (url, _):
        monkeypatch.setattr(link, "proxy_for", lambda _: url)
        await run_client(f"127.0.0.1:{free_port()}", lambda told: "password (HTTP 407); directly, " in told)


async def test_bytes_that_arrive_with_the_response_are_kept():
    async with proxy(ESTABLISHED + b"hello") as (url, _):
        reader, writer = await open_tunnel(url, RELAY, 1024)
        with closing(writer):
            assert await reader.read() == b"hello"


@pytest.mark.parametrize("response", [b"", b"SSH-2.0\r\n\r\n", b"HTTP/1.1 2000\r\n\r\n", b"x" * 2000], ids=len)
async def test_a_response_that_is_not_http_is_an_error(response):
    async with proxy(response) as (url, _):
        with pytest.raises(OSError, match="did not answer with HTTP"):
            await open_tunnel(url, RELAY, 1024)


@pytest.mark.parametrize("url", ["socks5://me:s3cret@127.0.0.1:1", "http://me:s3cret", "http://me:s3cret@a..b"])
async def test_an_invalid_proxy_is_not_quoted(url):
    with pytest.raises(OSError, match="not the URL of an HTTP proxy") as caught:
        await open_tunnel(url, RELAY, 1024)
    assert "s3cret" not in str(caught.value)
