"""Gives the dashboard a link to an application that works on this machine. The bridge runs the proxy for it."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from contextlib import AsyncExitStack, closing, suppress
from typing import Any
from weakref import WeakKeyDictionary

from kairos_app.api.client import ApiClient
from kairos_app.api.route import Call, Refusal, json_response
from kairos_apps.proxy.connector import Connector
from kairos_apps.proxy.names import parse_wanted
from kairos_apps.proxy.server import LocalProxy
from kairos_apps.proxy.sites import Sites
from kairos_apps.report import State, first_path
from kairos_apps.report_requests import read_reports
from kairos_core import JobHost

IDLE_LIMIT = 1800.0
"""Seconds without a connection or a new link after which the proxies stop. Until then, they keep the bridge running."""

MAX_PROXIES = 32
"""Applications that have a local port at the same time."""

LOOKUP_TIMEOUT = 3.0
"""Seconds for a name lookup on a member of the VPN."""

GLANCE = 0.3
"""Seconds for a name lookup elsewhere. It succeeds on a laptop that is also a WireGuard guest."""

_running: WeakKeyDictionary[JobHost, BridgeProxies] = WeakKeyDictionary()


class BridgeProxies:
    """The proxies of one bridge, one for each application. They stop together: when idle, or at `stopping`."""

    def __init__(self, client: ApiClient, stopping: asyncio.Event) -> None:
        self.is_over = False
        self._sites = Sites(Connector(client))
        self._proxies: dict[str, LocalProxy] = {}
        self._stack = AsyncExitStack()
        self._starting = asyncio.Lock()
        self._asked_at = time.monotonic()
        self._task = asyncio.create_task(self._run(stopping))

    async def url(self, host: str) -> str:
        """Return the link to a host, and start its proxy if needed. Raises ControlError, Refusal."""
        self._asked_at = time.monotonic()
        async with self._starting:
            if host not in self._proxies:
                if len(self._proxies) >= MAX_PROXIES:
                    raise Refusal(503, "busy", f"{MAX_PROXIES} applications are open", f"run: kairos open {host}")
                await self._sites.connector.find(host)  # the port depends on the cluster
                proxy = LocalProxy(self._sites, host)
                await self._stack.enter_async_context(proxy.serving())
                self._proxies[host] = proxy
        return self._proxies[host].url

    async def _run(self, stopping: asyncio.Event) -> None:
        with closing(self._sites.connector.client):
            async with self._stack:
                while not stopping.is_set() and (remaining := IDLE_LIMIT - self._idle_time()) > 0:
                    with suppress(TimeoutError):
                        await asyncio.wait_for(stopping.wait(), remaining)
                self.is_over = True

    def _idle_time(self) -> float:
        return min([time.monotonic() - self._asked_at, *(each.idle_time for each in self._proxies.values())])


async def create_link(call: Call) -> Any:
    """Answer POST /api/v1/apps/{host}/link. It does not wait for a pod. Raises Refusal."""
    try:
        host = parse_wanted(call.parameters["host"]).host
    except ValueError as error:
        raise Refusal(400, "bad_host", str(error)) from None
    node = call.control.job_host()
    reports = await read_reports(node, host) if node else []
    if node is None or not reports or reports[0].state is State.IGNORED:
        raise Refusal(404, "not_found", f"the cluster has no application {host}", command="kairos open")
    path = first_path(reports[0])
    # An agent's dashboard is seen through SSH, so a port on the agent's machine would not help.
    if (
        not node.is_bridge
        or call.is_remote
        or await look_up(host, is_expected=node.me.is_in_vpn) in reports[0].addresses
    ):
        scheme = "https" if reports[0].has_certificate else "http"
        return json_response({"url": f"{scheme}://{host}{path}"})
    if node not in _running or _running[node].is_over:
        _running[node] = BridgeProxies(ApiClient(f"unix://{node.api_socket}", {}), call.stopping)
    return json_response({"url": await _running[node].url(host) + path})


async def look_up(name: str, *, is_expected: bool) -> str:
    """Return the IPv4 address of a name, or "". Unless it `is_expected`, only an immediate answer counts."""
    found = [""]

    def resolve() -> None:
        with suppress(OSError, UnicodeError):
            found[0] = socket.gethostbyname(name)

    thread = threading.Thread(target=resolve, daemon=True)  # an executor's thread would delay the program's exit
    thread.start()
    await asyncio.to_thread(thread.join, LOOKUP_TIMEOUT if is_expected else GLANCE)
    return found[0]
