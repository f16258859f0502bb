"""Redirects port 53 of the VPN address to this plugin's DNS server, for clients that can use no other port.

A socket on port 53 of any address keeps a Pi-hole or dnsmasq from binding 0.0.0.0:53 later. A NAT rule does not, and it
is removed while such a server runs.
"""

from __future__ import annotations

import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from ipaddress import IPv4Address, ip_address
from pathlib import Path

from kairos_core import Address, KairosError, NetworkError
from kairos_names.settings import DNS_PORT
from kairos_sdk.kernel.nft import delete_table, run_nft
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

_PREFIX = "ip kairos_names_"
_PRIORITY = -120  # before the rules for reserved ports (-110), and those of Kubernetes and Docker (-100)


class PortRedirect:
    """The nftables table that redirects port 53. Paths are relative to `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._kernel = KernelReconciler()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Keep the nftables table that redirects DNS queries loaded while the context is open.

        The table is restored whenever another program changes it, and is deleted on exit.
        """
        await remove_tables()  # of an agent that was killed
        async with self._kernel.running():
            try:
                yield
            finally:
                await self._load({})

    async def update(self, interface: str, server: Address | None) -> bool:
        """Redirect DNS port 53 to `server`, and return whether it is redirected.

        Removes the redirect instead if `server` is None or a program already listens on port 53. Raises NetworkError.
        """
        if server is None or is_port_served(self._root, IPv4Address(server.host)):
            await self._load({})
            return False
        table = _PREFIX + re.sub(r"[^A-Za-z0-9]", "_", interface)
        await self._load({table: _commands(table, server)})
        if reason := self._kernel.table_failures.get(table):
            raise NetworkError(
                f"WireGuard guests such as phones cannot use DNS, because port {DNS_PORT} cannot be redirected to "
                f"{server}: {reason}"
            )
        return True

    async def _load(self, tables: dict[str, str]) -> None:
        self._kernel.want("names", DesiredState(tables=tables))
        await self._kernel.load_tables()


def _commands(table: str, server: Address) -> str:
    commands = [f"add table {table}"]
    for hook in ("prerouting", "output"):
        commands.append(f"add chain {table} {hook} {{ type nat hook {hook} priority {_PRIORITY}; }}")
        commands += [
            f"add rule {table} {hook} ip daddr {server.host} {protocol} dport {DNS_PORT} dnat to {server}"
            for protocol in ("udp", "tcp")
        ]
    return "\n".join(commands)


def is_port_served(root: Path, address: IPv4Address) -> bool:
    """Return True if a UDP socket is bound to port 53 of this address, or of all addresses. Source: proc_net(5)."""
    for table in ("udp", "udp6"):
        with suppress(OSError):
            text = (root / "proc/net" / table).read_text()
            for digits in re.findall(rf"^ *\d+: ([0-9A-F]+):{DNS_PORT:04X} ", text, re.MULTILINE):
                words = (int(word, 16).to_bytes(4, sys.byteorder) for word in re.findall(".{8}", digits))
                bound = ip_address(b"".join(words))
                if bound.is_unspecified or address in (bound, getattr(bound, "ipv4_mapped", None)):
                    return True
    return False


async def remove_tables() -> list[str]:
    """Delete all nftables tables that redirect DNS port 53, and return their names.

    If another agent is running, that agent restores its own table.
    """
    tables: list[str] = []
    with suppress(KairosError):  # without nft, no table was created
        listed = await run_nft("list tables")
        for table in re.findall(rf"^table ({_PREFIX}\w+)$", listed, re.MULTILINE):
            await delete_table(table)
            tables.append(table)
    return tables
