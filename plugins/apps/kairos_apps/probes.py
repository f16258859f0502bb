"""Requests one page from the ingress controller, and reads no body.

Any user can write an Ingress. So its host is never resolved, and its addresses only choose among the cluster's nodes.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from collections.abc import Collection, Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property
from http import HTTPStatus
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import quote

from kairos_apps.backends import Service
from kairos_apps.report import ANSWERING, Report, first_path
from kairos_apps.states import HostState
from kairos_core import Member
from kairos_sdk.http_status import status_code
from kairos_sdk.kubernetes.opt_outs import is_opt_out

PORTS = {"http": 80, "https": 443}

CONNECT_TIMEOUT = 5.0
"""Seconds to connect to one node, including the TLS handshake."""

ANSWER_TIMEOUT = 35.0
"""Seconds to wait for the status. Traefik sends 504 after 30 s without a connection, but never for a hung pod."""

SHARED_TIMEOUT = 5.0
"""Seconds to wait on a shared connection. A slower host then gets one of its own."""

MAX_NODES = 3
"""Nodes that one request tries to connect to."""

AGENT = "kairos-probe"
"""The User-Agent, and the label that replaces the asterisk of a wildcard host."""

NO_ANSWER = 0
"""The status of a request that the ingress controller has accepted, but not answered in time."""

_FAILURES = (NO_ANSWER, HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_STATUS_LENGTH = len("HTTP/1.1 200")
_HOST = re.compile(r"[-a-z0-9]{1,63}(?:\.[-a-z0-9]{1,63})*")

_Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """A page to request. `addresses` are those of its ingress controller, whose Service has the `node_ports`."""

    host: str
    path: str = "/"
    addresses: tuple[str, ...] = ()
    node_ports: tuple[tuple[int, int], ...] = ()  # (port, node port)
    has_service: bool = False  # of the ingress controller


class Reach(Enum):
    """Whether the ingress controller accepts connections."""

    UNTESTED = auto()  # or the status of the Ingress lists no node, so a failure proves nothing
    OPEN = auto()
    SILENT = auto()
    REFUSED = auto()


class Outcome(NamedTuple):
    """The result of a request."""

    scheme: str
    status: int

    @property
    def is_failure(self) -> bool:
        return self.status in _FAILURES

    @property
    def may_be_wrong_scheme(self) -> bool:
        """True for the answers of a controller that serves the host only with the other scheme."""
        return self.status == HTTPStatus.NOT_FOUND or (self.scheme == "http" and 300 <= self.status < 400)

    def __str__(self) -> str:
        if self.status == NO_ANSWER:
            return f"does not answer within {ANSWER_TIMEOUT:.0f} s"
        return f"answers with the status {self.status}"


def probe_of(state: HostState, report: Report, controllers: Collection[Service]) -> Probe | None:
    """Return the probe of a host, or None if it has opted out, or if Kubernetes knows that it cannot answer."""
    host = state.host.replace("*", AGENT)
    if is_opt_out(state.probe) or report.state not in ANSWERING or not _HOST.fullmatch(host):
        return None
    path = state.probe
    if not path.startswith("/"):
        path = first_path(replace(report, paths=tuple(each for each in report.paths if each.state in ANSWERING)))
    ports = (port for each in controllers if set(each.addresses) & set(state.addresses) for port in each.ports)
    return Probe(
        host=host,
        path=quote(path or "/", safe="/?@!$&'()*+,;=:%", errors="replace"),
        addresses=state.addresses,
        node_ports=tuple((each.number, each.node_port) for each in ports if each.node_port),
        has_service=bool(controllers),
    )


def node_addresses(me: Member, members: Iterable[Member]) -> list[str]:
    """Return the addresses that may get a request: this master's, and then those of the other online nodes."""
    if me.address is None:
        return []
    found = [me.address]
    for each in members:
        is_node = each.cluster == me.cluster and each.role is not None and each.is_in_vpn == me.is_in_vpn
        if is_node and each.alive and each.address and each.peer != me.peer:
            parsed = ip_address(each.address)  # without a VPN, this is only what the member says
            if not (parsed.is_loopback or parsed.is_link_local or parsed.is_unspecified or parsed.is_reserved):
                found.append(each.address)
    return found


def destinations(probe: Probe, scheme: str, nodes: Sequence[str]) -> list[tuple[str, int]]:
    """Return where to connect, given `node_addresses`. A controller behind MetalLB is reached at its node port."""
    port = PORTS[scheme]
    if listed := [(each, port) for each in nodes if each in probe.addresses]:
        return listed[:MAX_NODES]
    return [(own, dict(probe.node_ports).get(port, port)) for own in nodes[:1]]


class ProbeClient:
    """Sends the requests. `nodes` is the result of `node_addresses`."""

    def __init__(self) -> None:
        self.nodes: Sequence[str] = ()
        self._idle: dict[tuple[str, tuple[str, int]], list[_Streams]] = {}

    async def request(self, probe: Probe, method: str, scheme: str) -> Outcome | None:
        """Try a scheme, and the other one if needed. Return None if no ingress controller can be reached."""
        first = await self._request(probe, method, scheme)
        if first and not first.may_be_wrong_scheme:
            return first
        second = await self._request(probe, method, "https" if scheme == "http" else "http")
        return second or first

    async def is_unchanged(self, probe: Probe, last: Outcome) -> bool:
        """Return True if a HEAD request on a shared connection gets the same status as the last time.

        A TLS handshake costs several times as much as a request. The connection names no server, because a controller
        may pass a named one on to one application. Some controllers refuse that, so False proves nothing.
        """
        if not (found := destinations(probe, last.scheme, self.nodes)):
            return False
        idle = self._idle.setdefault((last.scheme, found[0]), [])
        with suppress(OSError, EOFError, asyncio.LimitOverrunError), ExitStack() as stack:
            reader, writer = idle.pop() if idle else await self._connect(found[0], last.scheme, "")
            stack.callback(writer.transport.abort)
            writer.write(_encode(probe, "HEAD", "keep-alive"))
            async with asyncio.timeout(SHARED_TIMEOUT):
                head = await reader.readuntil(b"\r\n\r\n")
            status = status_code(head)
            is_complete = status is not None and status >= HTTPStatus.OK
            if is_complete and head.startswith(b"HTTP/1.1") and b"\nconnection: close" not in head.lower():
                stack.pop_all()
                idle.append((reader, writer))
            return status == last.status
        return False

    async def reach(self, probe: Probe) -> Reach:
        """Tell a controller that hangs up on requests from one that accepts no connection."""
        places = [each for scheme in PORTS for each in destinations(probe, scheme, self.nodes)]
        refusals = 0
        for destination in places:
            try:
                _, writer = await self._connect(destination, "http", "")
            except OSError as error:
                refusals += isinstance(error, ConnectionRefusedError)
            else:
                writer.transport.abort()
                return Reach.OPEN
        if not any(address in probe.addresses for address, _ in places):
            return Reach.UNTESTED
        return Reach.REFUSED if refusals == len(places) else Reach.SILENT

    def close(self) -> None:
        """Close the shared connections that are not in use."""
        for idle in self._idle.values():
            while idle:
                _, writer = idle.pop()
                writer.transport.abort()

    async def _request(self, probe: Probe, method: str, scheme: str) -> Outcome | None:
        for destination in destinations(probe, scheme, self.nodes):
            try:
                reader, writer = await self._connect(destination, scheme, probe.host)
            except OSError:
                continue
            try:
                writer.write(_encode(probe, method, "close"))
                if (status := await _read_status(reader)) is not None:
                    return Outcome(scheme, status)
            finally:
                writer.transport.abort()  # the body may be endless
        return None

    async def _connect(self, destination: tuple[str, int], scheme: str, server_name: str) -> _Streams:
        if not self.nodes:
            raise ConnectionError("this master has lost its address")
        is_secure = scheme == "https"
        async with asyncio.timeout(CONNECT_TIMEOUT):
            return await asyncio.open_connection(
                *destination,
                local_addr=(self.nodes[0], 0),  # without the VPN's interface, the default route would take it
                ssl=self._context if is_secure else None,
                server_hostname=server_name if is_secure else None,
            )

    @cached_property
    def _context(self) -> ssl.SSLContext:
        """Any certificate will do: it may be from a private CA, and the request has no secret."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context


def _encode(probe: Probe, method: str, connection: str) -> bytes:
    headers = f"Host: {probe.host}\r\nUser-Agent: {AGENT}\r\nConnection: {connection}\r\n"
    return f"{method} {probe.path} HTTP/1.1\r\n{headers}\r\n".encode()


async def _read_status(reader: asyncio.StreamReader) -> int | None:
    """Return None if the server hangs up, as it does if it wants a client certificate, or if it speaks no HTTP."""
    try:
        async with asyncio.timeout(ANSWER_TIMEOUT):
            return status_code(await reader.readexactly(_STATUS_LENGTH))
    except TimeoutError:
        return NO_ANSWER
    except OSError, EOFError:
        return None
