"""Masquerades (SNAT) VPN traffic behind an exit node's own address, using a dedicated nftables table."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from kairos_core import KairosError, VpnSettings
from kairos_sdk.kernel.nft import delete_table, run_nft

_PREFIX = "ip kairos_exit_"


def commands(settings: VpnSettings) -> str:
    """Return the nft commands that masquerade packets from the VPN, except those to pods and to `routes`."""
    table = table_name(settings.interface)
    behind = [route for route in settings.routes if route.version == 4 and route.prefixlen]
    spared = " ".join(f"ip daddr != {prefix}" for prefix in (settings.pool, *behind))
    return (
        f"add table {table}\n"
        f"add chain {table} out {{ type nat hook postrouting priority 100; }}\n"
        f'add rule {table} out iifname "{settings.interface}" ip saddr {settings.pool} {spared} '
        'oifname != "cni*" oifname != "flannel*" oifname != "kube-*" masquerade'
    )


async def disable(settings: VpnSettings) -> None:
    """Delete the masquerading table, if it exists."""
    with suppress(KairosError):
        await delete_table(table_name(settings.interface))


async def remove_orphans() -> None:
    """Delete the nftables tables whose VPN interface no longer exists. The tables of other running agents stay."""
    with suppress(KairosError):  # without nft, no table was created
        listed = await run_nft("list tables")
        in_use = {table_name(name) for _, name in socket.if_nameindex()}
        for table in set(re.findall(rf"^table ({_PREFIX}\w+)$", listed, re.MULTILINE)) - in_use:
            await delete_table(table)


def table_name(interface: str) -> str:
    """Return the family and name of the masquerading table for a VPN interface."""
    return _PREFIX + re.sub(r"[^A-Za-z0-9]", "_", interface)
