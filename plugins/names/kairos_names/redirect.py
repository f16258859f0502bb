"""Redirects port 53 of two addresses to this plugin's DNS server.

The node's VPN address is for clients that can use no other port. A socket on port 53 of any address keeps a Pi-hole or
dnsmasq from binding 0.0.0.0:53 later. A NAT rule does not, and it is removed while such a server runs.

The anycast address is the same on all nodes, so CoreDNS reaches the server of whichever node it runs on.
"""

from __future__ import annotations

import re
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path

from kairos_core import Address, KairosError, NetworkError
from kairos_names.settings import DNS_PORT
from kairos_names.zone import DOMAIN
from kairos_sdk.kernel.nft import delete_table, run_nft
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

_PREFIX = "ip kairos_names_"
_PRIORITY = -120  # before the rules for reserved ports (-110), and those of Kubernetes and Docker (-100)


def anycast_server(subnet: IPv4Network | None) -> Address | None:
    """Return where each node's DNS server answers its own pods: the VPN's network address, which no member can have."""
    return None if subnet is None else Address(str(subnet.network_address), DNS_PORT)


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

    async def update(self, interface: str, server: Address | None, anycast: Address | None) -> bool:
        """Redirect `anycast`, and port 53 of the server's address, to `server`. None removes both redirects.

        Return whether the latter is redirected: it is not if a program already listens there. Raises NetworkError.
        """
        if server is None:
            await self._load({})
            return False
        is_port_free = not is_port_served(self._root, IPv4Address(server.host))
        addresses = [server.host] if is_port_free else []
        if anycast is not None:
            addresses.append(anycast.host)
        table = _PREFIX + re.sub(r"[^A-Za-z0-9]", "_", interface)
        await self._load({table: _commands(table, addresses, server)} if addresses else {})
        if reason := self._kernel.table_failures.get(table):
            guests = "WireGuard guests such as phones cannot use DNS, and " if is_port_free else ""
            raise NetworkError(
                f"{guests}pods can lose the .{DOMAIN} names while the master is off, because port {DNS_PORT} cannot be "
                f"redirected to {server}: {reason}"
            )
        return is_port_free

    async def _load(self, tables: dict[str, str]) -> None:
        self._kernel.want("names", DesiredState(tables=tables))
        await self._kernel.load_tables()


def _commands(table: str, addresses: Sequence[str], server: Address) -> str:
    commands = [f"add table {table}"]
    for hook in ("prerouting", "output"):
        commands.append(f"add chain {table} {hook} {{ type nat hook {hook} priority {_PRIORITY}; }}")
        commands += [
            f"add rule {table} {hook} ip daddr {address} {protocol} dport {DNS_PORT} dnat to {server}"
            for address in addresses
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
