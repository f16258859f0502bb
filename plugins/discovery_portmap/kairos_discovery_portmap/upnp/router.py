"""Finds the router's UPnP service for port mappings, and keeps all HTTP requests at the router's own address.

Sources: UPnP Device Architecture 1.1, section 1.3 (search), and the service WANIPConnection:2.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any
from urllib.parse import urlsplit

import aiohttp
from async_upnp_client import ssdp
from async_upnp_client.client import UpnpRequester, UpnpService
from async_upnp_client.client_factory import UpnpFactory
from async_upnp_client.const import HttpRequest, HttpResponse
from async_upnp_client.exceptions import UpnpActionError, UpnpError

from kairos_discovery_portmap.gateway import is_private, source_address

SSDP_GROUP = "239.255.255.250"
SSDP_PORT = 1900

SEARCH_WAITS = (1.5, 2.5, 6.0)
"""Seconds to wait for a response after each search. Some routers need seven."""

REQUEST_TIMEOUT = 10.0
"""Seconds for one HTTP request."""

MAX_DOCUMENT = 256 << 10
"""Bytes of one response. The largest of miniupnpd has about 10 kB."""

_DEVICES = tuple(f"urn:schemas-upnp-org:device:InternetGatewayDevice:{version}" for version in (1, 2))
_SERVICES = (":WANIPConnection:", ":WANPPPConnection:")


class RouterError(Exception):
    """The router has not done what was asked. `code` is its UPnP error code, if it has sent one."""

    def __init__(self, reason: str, code: int | None = None) -> None:
        super().__init__(reason)
        self.code = code


@dataclass(frozen=True, slots=True)
class Connection:
    """One of the router's links to the internet. `host` is its external address, or "" while it has none."""

    service: UpnpService
    host: str


class GatewayRequester(UpnpRequester):
    """Sends the library's HTTP requests to the gateway and to no other host. It uses no proxy and no redirect."""

    def __init__(self, gateway: str, session: aiohttp.ClientSession) -> None:
        self._gateway = gateway
        self._session = session

    async def async_http_request(self, http_request: HttpRequest) -> HttpResponse:
        """Send one request. Raises RouterError."""
        parts = urlsplit(http_request.url)
        if parts.scheme != "http" or parts.hostname != self._gateway:
            raise RouterError("its UPnP service is not at the router's own address")
        # Rebuild the URL, so that the HTTP client cannot find another host in it than this check did.
        url = parts._replace(netloc=f"{self._gateway}:{parts.port or 80}").geturl()
        body = b""
        try:
            async with self._session.request(
                http_request.method, url, headers=http_request.headers, data=http_request.body, allow_redirects=False
            ) as response:
                async for chunk in response.content.iter_any():
                    body += chunk
                    if len(body) > MAX_DOCUMENT:
                        raise RouterError("its UPnP response is too large")
        except aiohttp.ClientError, TimeoutError:
            raise RouterError("its UPnP service does not answer") from None
        return HttpResponse(response.status, response.headers, body.decode(errors="replace"))


@asynccontextmanager
async def connect(gateway: str) -> AsyncIterator[Connection | None]:
    """Provide the link that the router uses, or None if it has no UPnP. Raises RouterError and the library's errors."""
    location = await _search(gateway)
    if not location:
        yield None
        return
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(force_close=True),
        timeout=aiohttp.ClientTimeout(REQUEST_TIMEOUT),
        skip_auto_headers=["Accept-Encoding"],
        auto_decompress=False,
    ) as session:
        requester = GatewayRequester(gateway, session)
        factory = UpnpFactory(requester, non_strict=True, on_post_receive_service_spec=_empty_if_missing)
        device = await factory.async_create_device(location)
        connections = [
            Connection(service, await _external_host(service))
            for service in device.all_services
            if any(name in service.service_type for name in _SERVICES) and service.has_action("AddPortMapping")
        ]
        # A router also lists the links that are down.
        yield min(connections, key=lambda each: (not each.host, is_private(each.host)), default=None)


async def call(service: UpnpService, action: str, **arguments: Any) -> Mapping[str, Any]:
    """Call an action, and return its results. Raises RouterError."""
    try:
        return await service.action(action).async_call(**arguments)
    except UpnpActionError as error:
        raise RouterError(f"UPnP error {error.error_code} ({error.error_desc})", error.error_code) from None
    except UpnpError, KeyError, ValueError:
        raise RouterError(f"its UPnP action {action} does not work") from None


async def _search(gateway: str) -> str:
    """Return the URL of the router's description, or "". The responses of other devices are ignored."""
    loop = asyncio.get_running_loop()
    # The socket is not connected, since a router may respond from another port.
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.setblocking(False)
        for wait in SEARCH_WAITS:
            _send_searches(udp, gateway)
            with suppress(OSError):  # also the timeout
                async with asyncio.timeout(wait):
                    while True:
                        data, source = await loop.sock_recvfrom(udp, 4096)
                        if source[0] == gateway and ssdp.is_valid_ssdp_packet(data):
                            _, headers = ssdp.decode_ssdp_packet(data, None, source)
                            if headers.get("st") in _DEVICES:
                                return str(headers.get("location", ""))
    return ""


def _send_searches(udp: socket.socket, gateway: str) -> None:
    """Ask both the gateway and the multicast group. A firewall may refuse either.

    UPnP 1.0 has only the multicast search. The other one lets the response pass a stateful firewall on this machine.
    """
    for device in _DEVICES:
        search = ssdp.build_ssdp_search_packet(ssdp.SSDP_TARGET_V4, 1, device)
        with suppress(OSError):
            udp.sendto(search, (gateway, SSDP_PORT))
        with suppress(OSError):
            # The route to the group may lead elsewhere, such as to an exit node.
            udp.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(source_address(gateway)))
            udp.sendto(search, (SSDP_GROUP, SSDP_PORT))


def _empty_if_missing(response: HttpResponse) -> HttpResponse:
    """Treat a service without a description as one without actions. The library would give up on the whole router."""
    body = response.body if response.status_code == 200 else None
    return HttpResponse(200, response.headers, (body or "").rstrip(" \t\r\n\0"))


async def _external_host(service: UpnpService) -> str:
    try:
        address = IPv4Address((await call(service, "GetExternalIPAddress")).get("NewExternalIPAddress"))
    except RouterError, ValueError:
        return ""
    is_invalid = address.is_unspecified or address.is_loopback or address.is_link_local or address.is_multicast
    return "" if is_invalid else str(address)
