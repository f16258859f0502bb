"""Redirects the control plane endpoint, which is a local address on each node, to a master that responds.

The kernel does the mapping, so it keeps working while the agent is stopped. On a master that has joined there is no
rule, and the address reaches its own API server.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_interface

from kairos_core import Address, EngineError, InterfaceAddress, interface_addresses
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import API_ADDRESS
from kairos_engine_kubeadm.programs import require
from kairos_sdk.engine.health import ask_server
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.connections import close_connections
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState
from kairos_sdk.kubernetes.client import Credentials, reconnect
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

TABLE = "ip kairos_kubeadm_api"

PROBE_TIMEOUT = 2.0
"""Timeout of an API server's readiness probe, in seconds. A lower value fails over sooner, even from a busy server."""

_CURRENT = "/run/kairos/kubeadm-api-server"
_LOCAL_ADDRESS = InterfaceAddress("lo", ip_interface(f"{API_ADDRESS.host}/32"))
_log = logging.getLogger(__name__)


def rules(server: Address | None) -> str:
    """Return the nftables commands that redirect the control plane endpoint, as one transaction."""
    commands = [f"add table {TABLE}", f"delete table {TABLE}"]
    if server is not None:
        local = API_ADDRESS.host
        commands += [
            f"add table {TABLE}",
            f"add chain {TABLE} output {{ type nat hook output priority -100; }}",
            f"add rule {TABLE} output ip daddr {local} tcp dport {API_ADDRESS.port} dnat to {server}",
            f"add chain {TABLE} postrouting {{ type nat hook postrouting priority 100; }}",
            f"add rule {TABLE} postrouting ip saddr {local} ip daddr != {local} masquerade",
        ]
    return "; ".join(commands)


class ApiEndpoint:
    """The control plane endpoint of this machine. Its methods raise EngineError."""

    def __init__(self, disk: Disk, kernel: KernelReconciler | None = None) -> None:
        self._disk = disk
        self._kernel = kernel or KernelReconciler()
        self._missed = 0

    @property
    def current(self) -> Address | None:
        """The master that the local control plane endpoint points to. None means this machine itself."""
        with suppress(ValueError):
            return Address.parse(self._disk.read(_CURRENT) or "")
        return None

    async def point_at(self, server: Address | None) -> None:
        """Redirect the control plane endpoint to a master, and close the connections to the previous master."""
        if _LOCAL_ADDRESS not in interface_addresses():
            await self._ip("replace")
        self._kernel.want("endpoint", DesiredState(tables={TABLE: rules(server)}))
        await self._kernel.load_tables()
        if reason := self._kernel.table_failures.get(TABLE):
            raise EngineError(f"cannot redirect the control plane endpoint to an API server: {reason}")
        if server != self.current:
            _log.info("this node uses the API server at %s", server or "localhost")
            await finish_in_thread(self._disk.write, File(_CURRENT, str(server or "")))
            reconnect(API_ADDRESS)  # not every kernel can close connections
            await asyncio.to_thread(close_connections, API_ADDRESS)

    async def choose(self, servers: Sequence[Address]) -> Address | None:
        """Choose the master that the local control plane endpoint should point to. `servers` are the live masters.

        The current one stays while it is ready, even if its agent is stopped. If it is alive it may miss one probe:
        switching makes every client list all its objects again, which a busy cluster can least afford.
        """
        current = self.current
        others = [server for server in servers if server != current]
        if current is not None:
            self._missed = 0 if not others or await self._is_ready(current) else self._missed + 1
            if self._missed <= (1 if current in servers else 0):
                return current
        for server in others:
            if await self._is_ready(server):
                self._missed = 0
                return server
        return current or next(iter(others), None)

    async def remove(self) -> None:
        """Remove the control plane endpoint: its redirection and its local address."""
        await run_program(require("nft"), rules(None))
        await self._ip("del", accept=(0, 2))
        self._disk.remove(_CURRENT)

    async def _ip(self, verb: str, accept: tuple[int, ...] = (0,)) -> None:
        address = str(_LOCAL_ADDRESS.own)
        await run_program(require("ip"), "address", verb, address, "dev", "lo", "scope", "host", accept=accept)

    async def _is_ready(self, server: Address) -> bool:
        with suppress(OSError):
            anonymous = Credentials(server.host, server.port, self._disk.path(paths.CA_CERTIFICATE).read_text(), "")
            async with asyncio.timeout(PROBE_TIMEOUT):
                status, _ = await ask_server(anonymous, "/readyz", "*/*")
                return status < 500  # 401 where anonymous requests are turned off
        return False
