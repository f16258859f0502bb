"""The local port. It serves only the cluster's hosts, in two ways:

CONNECT shop.kairos:443, or GET http://shop.kairos/   as an HTTP proxy, which changes nothing
GET / with the Host shop.localhost:PORT               as a reverse proxy; `names.py` translates the headers
"""

from __future__ import annotations

import asyncio
import errno
import socket
import time
import zlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus

import h11

from kairos_app.api.sessions import is_own_user
from kairos_apps.proxy.messages import (
    FAILURES,
    HttpConnection,
    end_to_end,
    header,
    splice,
    text_headers,
    wire_headers,
)
from kairos_apps.proxy.names import (
    LOCAL_SUFFIX,
    SUFFIX,
    Headers,
    Translation,
    is_cluster_host,
    split_authority,
    split_url,
)
from kairos_apps.proxy.sites import HTTP, Site, Sites, redirects_to_https
from kairos_core import ControlError
from kairos_core.system import IS_LINUX, IS_WINDOWS

LOCAL_PORTS = range(20000, 30000)
"""Each application prefers one of these, because browsers store a page's data by its port."""

SPARE_PORTS = 3
"""Ports that are tried after the preferred one, as when the dashboard and a command show the same application."""

MAX_CONNECTIONS = 100
"""Each needs two file descriptors, and macOS allows 256. A browser opens at most 32 to a proxy, plus WebSockets."""

IDLE_TIMEOUT = 60.0
"""Seconds in which a client must send the headers of its next request."""

PAC_PATH = "/proxy.pac"


class Refused(Exception):
    """The proxy answers a request itself, with this status and message."""

    def __init__(self, status: HTTPStatus, message: str) -> None:
        super().__init__(message)
        self.status = status


class LocalProxy:
    """A loopback port for the hosts of a cluster. `host` is the one that it was opened for."""

    def __init__(self, sites: Sites, host: str) -> None:
        self.sites = sites
        self.host = host
        self.port = 0
        self._connections: set[asyncio.Task[None]] = set()
        self._used_at = time.monotonic()

    @property
    def url(self) -> str:
        """The link that needs no proxy settings. Safari cannot resolve names below .localhost."""
        name = self.host.removesuffix(SUFFIX) + LOCAL_SUFFIX if IS_LINUX or IS_WINDOWS else "localhost"
        return f"http://{name}:{self.port}"

    @property
    def pac(self) -> str:
        """The proxy auto-configuration file. A browser that stays open finds a later run at one of the other ports."""
        ports = dict.fromkeys((self.port, *self._preferred_ports()))
        proxies = "; ".join(f"PROXY 127.0.0.1:{port}" for port in ports)
        return (
            f'function FindProxyForURL(url, host) {{ return /\\.kairos\\.?$/.test(host) ? "{proxies}" : "DIRECT"; }}\n'
        )

    @property
    def idle_time(self) -> float:
        """The seconds since the last connection has ended."""
        return 0.0 if self._connections else time.monotonic() - self._used_at

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Listen until the context exits, and then end all connections. Raises ControlError."""
        listeners = _listen((*self._preferred_ports(), 0, 0))
        self.port = listeners[0].getsockname()[1]
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._end_connections)
            for listener in listeners:
                stack.callback((await asyncio.start_server(self._accept, sock=listener)).close)
            yield

    def _preferred_ports(self) -> list[int]:
        first = zlib.crc32(f"{self.sites.connector.network.cluster_id} {self.host}".encode())
        return [LOCAL_PORTS[(first + step) % len(LOCAL_PORTS)] for step in range(1 + SPARE_PORTS)]

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        is_allowed = is_own_user(writer.get_extra_info("peername"), writer.get_extra_info("sockname"))
        if not is_allowed or len(self._connections) >= MAX_CONNECTIONS:
            writer.transport.abort()
            return
        writer.transport.set_write_buffer_limits(high=0)  # after `drain`, the kernel has it all
        task = asyncio.create_task(_Session(self, HttpConnection(h11.SERVER, (reader, writer))).run())
        self._connections.add(task)

        def end(_: object) -> None:
            writer.transport.abort()
            self._connections.discard(task)
            self._used_at = time.monotonic()

        task.add_done_callback(end)

    async def _end_connections(self) -> None:
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    """A request for the ingress controller, and the function that translates the headers of its response."""

    host: str
    site: Site
    request: h11.Request
    translate: Callable[[Headers], Headers] | None = None


class _Session:
    """Serves one connection of a client, with at most one connection to the ingress controller at a time."""

    def __init__(self, proxy: LocalProxy, client: HttpConnection) -> None:
        self._proxy = proxy
        self._sites = proxy.sites
        self._client = client
        self._server: HttpConnection | None = None
        self._server_site: tuple[str, Site] | None = None

    async def run(self) -> None:
        try:
            with suppress(*FAILURES):  # the client sees a closed connection
                await self._serve_requests()
        finally:
            self._close_server()

    async def _serve_requests(self) -> None:
        method = b""
        try:
            while isinstance(request := await asyncio.wait_for(self._client.receive(), IDLE_TIMEOUT), h11.Request):
                method = request.method
                await self._serve(request)
                if not self._client.start_next():
                    return
        except Refused as refusal:
            await self._reply(method, refusal.status, f"Kairos: {refusal}\n")
        except ControlError as error:
            await self._reply(method, HTTPStatus.BAD_GATEWAY, f"Kairos: {error}\n")
        except h11.RemoteProtocolError:
            if self._client.state.their_state is h11.ERROR:
                await self._reply(b"", HTTPStatus.BAD_REQUEST, "Kairos: this is not a valid HTTP request\n")

    async def _serve(self, request: h11.Request) -> None:
        target = request.target.decode("latin-1")
        name, port = split_authority(header(text_headers(request), "host"))
        if request.method == b"CONNECT":
            await self._tunnel(*split_authority(target))
        elif not target.startswith(("/", "*")):
            await self._exchange(await self._plan_as_proxy(request, target))
        elif name == "127.0.0.1" and target == PAC_PATH:
            await self._reply(request.method, HTTPStatus.OK, self._proxy.pac, "application/x-ns-proxy-autoconfig")
        else:
            names = Translation(name=name, port=port, main_host=self._proxy.host, scheme_of=self._sites.scheme_of)
            await self._exchange(await self._plan_as_server(request, names))

    async def _require_host(self, host: str) -> None:
        """Refuse every other name. A web page can make its own name resolve to 127.0.0.1 (DNS rebinding)."""
        if not is_cluster_host(host):
            raise Refused(HTTPStatus.FORBIDDEN, "this port serves only the applications of a cluster")
        if await self._sites.connector.find(host) is None:
            raise Refused(HTTPStatus.NOT_FOUND, f"the cluster has no application {host}. See: kairos open")

    async def _tunnel(self, host: str, port: int | None) -> None:
        await self._require_host(host)
        if port is None or port not in (80, 443):  # a browser asks for port 80 for ws://
            raise Refused(HTTPStatus.FORBIDDEN, "applications have only the ports 80 and 443")
        if not isinstance(await self._client.receive(), h11.EndOfMessage):
            raise Refused(HTTPStatus.BAD_REQUEST, "CONNECT takes no body")
        server = await self._sites.connector.connect(host, port)
        try:
            await self._client.send(h11.Response(status_code=200, reason="OK", headers=[]))
            await splice(self._client, server)
        finally:
            server[1].transport.abort()

    async def _plan_as_proxy(self, request: h11.Request, url: str) -> _Plan:
        scheme, host, port, path = split_url(url)
        await self._require_host(host)
        if scheme != "http://" or port not in (None, 80):
            raise Refused(HTTPStatus.FORBIDDEN, "use port 80 for http://, and CONNECT for https://")
        headers = [("Host", host), *(each for each in end_to_end(text_headers(request)) if each[0].lower() != "host")]
        target = path if path.startswith("/") else f"/{path}"
        forwarded = h11.Request(method=request.method, target=target, headers=wire_headers(headers))
        return _Plan(host=host, site=HTTP, request=forwarded)

    async def _plan_as_server(self, request: h11.Request, names: Translation) -> _Plan:
        await self._require_host(names.host)
        site = await self._sites.site(names.host, request.target.decode())
        headers = names.request_headers(end_to_end(text_headers(request)))
        forwarded = h11.Request(method=request.method, target=request.target, headers=wire_headers(headers))
        return _Plan(host=names.host, site=site, request=forwarded, translate=names.response_headers)

    async def _exchange(self, plan: _Plan) -> None:
        """Pass on a request and its response at the same time, because a server may answer before it has the body."""
        is_reused = self._server is not None and self._server.is_open and self._server_site == (plan.host, plan.site)
        if self._server is None or not is_reused:
            self._close_server()
            self._server = await self._sites.open(plan.host, plan.site)
            self._server_site = plan.host, plan.site
        server = self._server
        upload = asyncio.create_task(self._upload(plan.request, server))
        try:
            is_upgraded = await self._download(plan, server)
        except FAILURES:
            # Browsers repeat a request if a connection that they have used before closes without an answer.
            if is_reused or self._client.state.our_state is not h11.SEND_RESPONSE:
                raise
            reason = await self._sites.connector.refusal(plan.host, plan.site.port) or "it has hung up"
            raise ControlError(f"the ingress controller of {plan.host} has not answered: {reason}") from None
        finally:
            upload.cancel()
            await asyncio.wait({upload})
        if is_upgraded:
            await splice(self._client, (server.reader, server.writer), server.early_data)
        elif not server.start_next():
            self._close_server()

    async def _upload(self, request: h11.Request, server: HttpConnection) -> None:
        """Send the request. If the client leaves, close the other connection, which also ends an endless response."""
        try:
            await server.send(request)
            await self._client.copy_body(server)
            await self._client.until_closed()
        except FAILURES:
            if not server.is_open:  # its response may still be unread
                return
        server.abort()

    async def _download(self, plan: _Plan, server: HttpConnection) -> bool:
        """Pass on the response. Return True if it switches to another protocol."""
        while isinstance(event := await server.receive(), h11.InformationalResponse | h11.Response):
            headers = end_to_end(text_headers(event))
            if plan.translate:
                await self._notice_redirect(plan, event)
                headers = plan.translate(headers)
            await self._client.send(
                type(event)(status_code=event.status_code, reason=event.reason, headers=wire_headers(headers))
            )
            if event.status_code == HTTPStatus.SWITCHING_PROTOCOLS:
                return True
            if isinstance(event, h11.Response):
                await server.copy_body(self._client)
                return False
        raise ConnectionResetError

    async def _notice_redirect(self, plan: _Plan, event: h11.InformationalResponse | h11.Response) -> None:
        if plan.site != HTTP or not isinstance(event, h11.Response):
            return
        if redirects_to_https(event, plan.host, plan.request.target.decode()):
            await self._sites.switch_to_https(plan.host)

    async def _reply(self, method: bytes, status: HTTPStatus, text: str, media: str = "text/plain") -> None:
        body = text.encode()
        headers = [
            ("Content-Type", f"{media}; charset=utf-8"),
            ("Content-Length", str(len(body))),
            ("X-Content-Type-Options", "nosniff"),
            ("Cache-Control", "no-store"),
            ("Connection", "close"),
        ]
        await self._client.send(h11.Response(status_code=status, reason=status.phrase, headers=headers))
        if method != b"HEAD":
            await self._client.send(h11.Data(data=body))
        await self._client.send(h11.EndOfMessage())

    def _close_server(self) -> None:
        if self._server is not None:
            self._server.abort()
        self._server = None


def _listen(ports: Sequence[int]) -> list[socket.socket]:
    """Take the first port that is free on both loopback addresses: browsers try ::1 first. Raises ControlError."""
    reason = ""
    for port in ports:
        listeners = []
        try:
            listeners.append(socket.create_server(("127.0.0.1", port)))
            listeners.append(socket.create_server(("::1", listeners[0].getsockname()[1]), family=socket.AF_INET6))
        except OSError as error:
            if listeners and error.errno != errno.EADDRINUSE:  # IPv6 is off
                return listeners
            reason = error.strerror or str(error)
            for listener in listeners:
                listener.close()
        else:
            return listeners
    raise ControlError(f"cannot listen on a local port: {reason}")
