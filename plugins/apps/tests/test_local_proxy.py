"""The local proxy, and the wait for an application, with local servers in place of the ingress controller."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from kairos_apps import waiting
from kairos_apps.authority import Authority, new_key, public_key_of
from kairos_apps.proxy.connector import Connector, Network, Streams
from kairos_apps.proxy.names import Wanted
from kairos_apps.proxy.server import LocalProxy
from kairos_apps.proxy.sites import HTTP, UNVERIFIED, VERIFIED, Sites
from kairos_apps.report import PathReport, Report, State
from kairos_apps.states import NOT_ISSUED

from kairos_app.cli.progress import Progress
from kairos_core import Address, ControlError, Identity
from kairos_testing.k3s.authority import issue, new_authority

SHOP = Report(host="shop.kairos", addresses=("10.1.0.1",), has_certificate=True, state=State.READY)
TEAMS = replace(SHOP, host="*.teams.kairos", has_certificate=False)

NO_ROUTE = b"HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 19\r\n\r\n"
NO_BACKEND = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"
OWN_404 = b"HTTP/1.1 404 Not Found\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n"
TO_HTTPS = b"HTTP/1.1 308 Moved\r\nLocation: https://a.teams.kairos/login\r\nContent-Length: 0\r\n\r\n"


class Cluster(Connector):
    """The bridge, and a controller whose application answers with the request. `fixed` has other answers, by port."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        super().__init__(self)
        self.applications = [SHOP, TEAMS]
        self.fixed: dict[int, bytes] = {}
        self.dead: set[str] = set()
        self.online: dict[str, bool] = {}
        self.dialed: list[str] = []
        self.requests: list[str] = []
        self.stream_ended = asyncio.Event()
        self.root = Authority.root(Identity(bytes(range(32))))
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.sni_callback = lambda connection, name, _: setattr(connection, "asked_for", name)
        self.directory = directory
        self.stack = stack
        self.ports: dict[int, int] = {}
        self.sites = Sites(self)
        self.proxy = LocalProxy(self.sites, SHOP.host)

    async def start(self) -> None:
        self.certify(SHOP.host, datetime.now(UTC))
        (self.directory / "root.crt").write_text(self.root.certificate)
        for port, context in ((80, None), (443, self.context)):
            server = await asyncio.start_server(self._accept, "127.0.0.1", 0, ssl=context, limit=1 << 20)
            self.stack.callback(server.close)
            self.ports[port] = server.sockets[0].getsockname()[1]
        await self.stack.enter_async_context(self.proxy.serving())

    def certify(self, host: str, now: datetime) -> None:
        key = new_key()
        intermediate = Authority(self.root.issue_intermediate(public_key_of(key), now), key)
        (self.directory / "web.pem").write_text("".join(intermediate.issue([host], now)))
        self.context.load_cert_chain(self.directory / "web.pem")

    def certify_elsewhere(self, host: str) -> None:
        issue(new_authority("ca"), "web", "test", [host]).save(self.directory, "web")
        self.context.load_cert_chain(self.directory / "web.crt", self.directory / "web.key")

    async def curl(self, *arguments: str) -> str:
        command = ("curl", "-q", "-sS", "-m60", "--cacert", str(self.directory / "root.crt"), *arguments)
        environment = {"PATH": os.environ["PATH"]}
        process = await asyncio.create_subprocess_exec(*command, stdout=-1, stderr=-2, env=environment)
        return (await process.communicate())[0].decode()

    async def send(self, request: str) -> Streams:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.proxy.port)
        self.stack.callback(writer.close)
        writer.write(request.encode())
        return reader, writer

    async def wait(self, host: str = SHOP.host) -> waiting.Page:
        return await waiting.Waiter(self.sites, Wanted(host)).until_served(Progress(0), may_bypass=True)

    def text(self, *_: str, **__: object) -> str:
        return json.dumps([each.to_json() for each in self.applications])

    async def find(self, host: str) -> Report | None:
        self.network = Network(applications=tuple(self.applications), vpn=self.online, cluster_id=str(self.directory))
        return self.network.find(host)

    async def _dial(self, address: Address) -> Streams:
        self.dialed.append(address.host)
        if self.dead & {address.host, str(address)}:
            raise ConnectionRefusedError("it is switched off")
        return await asyncio.open_connection("127.0.0.1", self.ports[address.port])

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._serve(reader, writer))
        task.add_done_callback(lambda _: writer.transport.abort())
        self.stack.push_async_callback(asyncio.wait, [task])
        self.stack.callback(task.cancel)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tls = writer.get_extra_info("ssl_object")
        with suppress(OSError, asyncio.IncompleteReadError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                self.requests.append(" ".join(head.decode().split()[:2]))
                if fixed := self.fixed.get(443 if tls else 80):
                    writer.write(fixed)
                else:
                    await self._answer(head + f"SNI: {tls and tls.asked_for}\r\n".encode(), reader, writer)

    async def _answer(self, head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        method, path, _ = head.split(maxsplit=2)
        if path == b"/socket":
            writer.write(b"HTTP/1.1 101 Go\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello")
            writer.write(await reader.readexactly(4))
        elif path == b"/events":
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nfirst\n\r\n")
            with suppress(OSError):
                await reader.read()
            self.stream_ended.set()
        elif path == b"/cut":
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
            writer.close()
        elif path == b"/upload":
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            size = len(await reader.readexactly(8 << 20))
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n%d" % size)
        else:
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(head))
            writer.write(b"" if method == b"HEAD" else head)


@pytest.fixture
async def cluster(tmp_path, monkeypatch) -> AsyncIterator[Cluster]:
    monkeypatch.setattr("kairos_apps.proxy.sites.ANSWER_TIMEOUT", 60.0)
    monkeypatch.setattr("kairos_apps.proxy.sites.root_certificate", lambda client: client.root.certificate)
    async with AsyncExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        await cluster.start()
        yield cluster
    await asyncio.sleep(0)  # lets the aborted transports close


async def test_the_link_sends_the_real_name_over_tls(cluster):
    link = cluster.proxy.url
    seen = await cluster.curl("-H", f"Origin: {link}", "-e", f"{link}/a?b", f"{link}/%2Fa//b?c")
    expected = ("Host: shop.kairos", "SNI: shop.kairos", "Origin: https://shop.kairos", "GET /%2Fa//b?c HTTP/1.1")
    assert {*expected, "Referer: https://shop.kairos/a?b"} <= set(seen.splitlines())


@pytest.mark.parametrize("name", ["localhost", "127.0.0.1", "SHOP.localhost"])
async def test_the_main_host_also_has_the_names_of_the_loopback_address(cluster, name):
    assert "Host: shop.kairos" in await cluster.curl(f"http://{name}:{cluster.proxy.port}")


async def test_another_user_of_the_computer_gets_no_answer(cluster, monkeypatch):
    monkeypatch.setattr("kairos_app.api.sessions.socket_owner", lambda *_: 61235)
    reader, writer = await asyncio.open_connection("127.0.0.1", cluster.proxy.port)
    with suppress(ConnectionResetError):
        assert await reader.read() == b""
    writer.close()
    assert cluster.dialed == []


async def test_one_connection_carries_requests_for_several_hosts(cluster):
    proxy = f"http://127.0.0.1:{cluster.proxy.port}"
    seen = await cluster.curl("-x", proxy, "-w", "%{num_connects}\n", "http://{a,a,b}.teams.kairos/")
    assert [line for line in seen.splitlines() if line.startswith("Host") or line.isdecimal()] == [
        *("Host: a.teams.kairos", "1", "Host: a.teams.kairos", "0", "Host: b.teams.kairos", "0")
    ]
    assert "Proxy-Connection" not in seen


async def test_a_client_of_the_proxy_verifies_the_real_certificate(cluster):
    assert "SNI: shop.kairos" in await cluster.curl("-x", f"127.0.0.1:{cluster.proxy.port}", "https://shop.kairos")


@pytest.mark.parametrize(
    ("start", "host", "status"),
    [
        ("GET /", "rebound.example", 403),
        ("GET /proxy.pac", "rebound.example", 403),
        ("GET /", "shop.localhost.example", 403),
        ("GET /", "other.localhost", 404),
        ("GET http://other.example/", "shop.localhost", 403),
        ("GET http://shop.kairos:6443/", "shop.kairos", 403),
        ("CONNECT other.example:443", "shop.kairos", 403),
        ("CONNECT node-1.kairos:443", "node-1.kairos", 404),
        ("CONNECT shop.kairos:22", "shop.kairos", 403),
        ("no HTTP at all", "", 400),
    ],
)
async def test_nothing_but_the_applications_can_be_reached(cluster, start, host, status):
    reader, _ = await cluster.send(f"{start} HTTP/1.1\r\nHost: {host}\r\n\r\n")
    assert (await reader.read()).startswith(b"HTTP/1.1 %d" % status)
    assert cluster.requests == []


async def test_an_old_client_gets_a_tunnel_without_a_length(cluster):
    reader, _ = await cluster.send("CONNECT shop.kairos:80 HTTP/1.0\r\n\r\nGET /early HTTP/1.1\r\n\r\n")
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    assert head.startswith(b"http/1.1 200")
    assert b"content-length" not in head
    assert b"transfer-encoding" not in head
    assert b"GET /early" in await reader.readuntil(b"SNI")


async def test_the_pac_file_names_this_port_first(cluster):
    port = cluster.proxy.port
    assert f'? "PROXY 127.0.0.1:{port};' in await cluster.curl(f"http://127.0.0.1:{port}/proxy.pac")


async def test_a_websocket_carries_bytes_both_ways(cluster):
    upgrade = "Connection: keep-alive, Upgrade\r\nUpgrade: websocket"
    reader, writer = await cluster.send(f"GET /socket HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\n\r\n")
    assert b"Upgrade: websocket" in await reader.readuntil(b"hello")
    writer.write(b"ping")
    assert await reader.readexactly(4) == b"ping"


async def test_an_endless_response_arrives_at_once_and_ends_with_its_client(cluster):
    reader, writer = await cluster.send("GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert b"200 OK" in await reader.readuntil(b"first\n")
    writer.close()
    await cluster.stream_ended.wait()


async def test_a_large_upload_and_large_cookies_pass(cluster, tmp_path):
    (tmp_path / "file").write_bytes(bytes(8 << 20))
    options = ("-T", str(tmp_path / "file"), "-H", f"Cookie: a={'x' * 90_000}")
    assert await cluster.curl(*options, f"{cluster.proxy.url}/upload") == str(8 << 20)


async def test_an_interrupted_response_does_not_look_complete(cluster):
    assert "curl: (" in await cluster.curl(f"{cluster.proxy.url}/cut")


async def test_a_redirect_to_https_does_not_loop(cluster):
    link = f"http://a.teams.localhost:{cluster.proxy.port}"
    assert "SNI: None" in await cluster.curl(link)
    cluster.fixed[80] = TO_HTTPS
    assert "SNI: a.teams.kairos" in await cluster.curl("-L", f"{link}/login")


async def test_a_dead_node_is_skipped_and_named_if_it_was_the_last(cluster):
    cluster.applications = [replace(SHOP, addresses=("10.1.0.1", "10.1.0.2"))]
    cluster.dead = {"10.1.0.1"}
    assert "Host: shop.kairos" in await cluster.curl(cluster.proxy.url)
    cluster.dead.add("10.1.0.2")
    assert "it is switched off" in await cluster.curl(cluster.proxy.url)


async def test_a_verified_host_never_gets_a_request_over_another_certificate(cluster):
    assert (await cluster.wait()).site == VERIFIED
    cluster.certify_elsewhere(SHOP.host)
    assert "the certificate of shop.kairos is not valid" in await cluster.curl(f"{cluster.proxy.url}/secret")
    assert "GET /secret" not in cluster.requests


async def test_open_waits_for_a_valid_certificate_of_kairos_but_accepts_the_users_own(cluster):
    cluster.certify_elsewhere("default.example")
    with pytest.raises(ControlError, match=r"no certificate for shop\.kairos"):
        await cluster.wait()
    cluster.certify(SHOP.host, datetime.now(UTC) - timedelta(days=100))
    with pytest.raises(ControlError, match="not valid: certificate has expired"):
        await cluster.wait()
    cluster.certify_elsewhere(SHOP.host)
    assert (await cluster.wait()).site == UNVERIFIED


async def test_open_does_not_visit_the_page_of_a_working_application(cluster):
    assert (await cluster.wait()).url == "https://shop.kairos"
    assert cluster.requests == ["HEAD /favicon.ico"]


async def test_open_uses_the_only_entry_point_and_the_only_path(cluster):
    cluster.applications = [replace(SHOP, paths=(PathReport("/wiki", "", State.READY),)), TEAMS]
    cluster.fixed = {443: NO_ROUTE}
    page = await cluster.wait()
    assert (page.site, page.url) == (HTTP, "http://shop.kairos/wiki")
    cluster.fixed = {80: NO_ROUTE}
    assert (await cluster.wait("a.teams.kairos")).url == "https://a.teams.kairos"


@pytest.mark.parametrize("answer", [NO_ROUTE, NO_BACKEND, OWN_404], ids=["no route", "no backend", "own 404"])
async def test_an_error_page_means_a_missing_pod_only_if_the_master_says_so(cluster, answer):
    cluster.fixed = {80: answer, 443: answer}
    assert (await cluster.wait()).url == "https://shop.kairos"
    logs = "kubectl logs web"
    cluster.applications = [replace(SHOP, state=State.DOWN, reason="its pod crashes", remedy=logs, commands=(logs,))]
    with pytest.raises(ControlError, match=r"shop\.kairos is down: its pod crashes\. See: kubectl logs web"):
        await cluster.wait()


@pytest.mark.parametrize(
    ("status", "advice"),
    [(500, "See the logs"), (502, "not only on localhost: kubectl describe service -n default web")],
)
async def test_an_error_page_in_front_of_a_ready_pod_comes_with_advice(cluster, status, advice):
    cluster.applications = [replace(SHOP, kind="Ingress", service="default/web:80")]
    cluster.fixed[443] = b"HTTP/1.1 %d Error\r\nContent-Length: 0\r\n\r\n" % status
    [note] = (await cluster.wait()).notes
    assert f"answers with the status {status}" in note
    assert advice in note


async def test_an_error_page_comes_with_the_masters_doubt(cluster):
    doubt = {"state": State.UNKNOWN, "reason": "it is an ExternalName", "remedy": "replace it"}
    cluster.applications = [replace(SHOP, kind="Ingress", service="default/nas:80", **doubt)]
    cluster.fixed = {80: NO_ROUTE, 443: NO_ROUTE}
    notes = ("it is an ExternalName", "shop.kairos/ answers with the status 404. Replace it")
    assert (await cluster.wait()).notes == notes


async def test_a_page_that_does_not_answer_comes_with_the_masters_doubt(cluster, monkeypatch):
    monkeypatch.setattr("kairos_apps.proxy.sites.ANSWER_TIMEOUT", 0.01)
    cluster.applications = [replace(SHOP, kind="Ingress", state=State.UNKNOWN, reason="its node is silent")]
    cluster.fixed[443] = b"HTTP/1.1"
    doubt, silence = (await cluster.wait()).notes
    assert doubt == "its node is silent"
    assert silence.startswith("shop.kairos/ has not answered")


async def test_the_masters_reason_explains_a_controller_that_cannot_be_reached(cluster):
    cluster.applications = [replace(SHOP, addresses=(), state=State.DOWN, reason="its class is wrong", remedy="set it")]
    with pytest.raises(ControlError, match=r"^shop\.kairos is down: its class is wrong\. Set it$"):
        await cluster.wait()


async def test_open_uses_http_and_says_so_if_only_port_80_is_open(cluster):
    cluster.dead = {"10.1.0.1:443"}
    page = await cluster.wait()
    assert (page.url, page.notes) == (
        "http://shop.kairos",
        ("the ingress controller serves shop.kairos only without HTTPS",),
    )


async def test_open_waits_for_the_certificate_of_a_new_application(cluster):
    class Issuing(Progress):
        def pause(self) -> None:
            cluster.applications = [SHOP]

    cluster.applications = [replace(SHOP, has_certificate=False, https_problem="not yet", https_code=NOT_ISSUED)]
    page = await waiting.Waiter(cluster.sites, Wanted(SHOP.host)).until_served(Issuing(), may_bypass=True)
    assert page.url == "https://shop.kairos"


async def test_an_application_keeps_its_local_port_unless_that_is_taken(cluster):
    ports = []
    for _ in range(2):
        proxy = LocalProxy(cluster.sites, "a.teams.kairos")
        async with proxy.serving():
            ports.append(proxy.port)
    with socket.create_server(("127.0.0.1", ports[0])):
        async with proxy.serving():
            assert ports[0] == ports[1] != proxy.port


async def test_a_node_that_returns_is_used_only_when_the_others_fail(cluster: Cluster) -> None:
    cluster.applications = [replace(SHOP, addresses=("10.1.0.1", "10.1.0.2"))]

    async def dialed() -> list[str]:
        cluster.dialed.clear()
        _, writer = await cluster.connect(SHOP.host, 80)
        writer.close()
        await writer.wait_closed()
        return cluster.dialed

    cluster.online["10.1.0.1"] = False
    assert await dialed() == ["10.1.0.2"]
    cluster.online["10.1.0.1"] = True
    assert await dialed() == ["10.1.0.2"]
    cluster.dead.add("10.1.0.2")
    assert await dialed() == ["10.1.0.2", "10.1.0.1"]
