"""Masquerades (SNAT) VPN traffic behind an exit node's own address, using a dedicated nftables table."""

from __future__ import annotations

import re
import socket
from contextlib import suppress

from kairos_core import KairosError, NetworkError, VpnSettings, run_program

NFT_TIMEOUT = 20.0
"""Timeout in seconds for one nft call. If nft hangs, it delays the VPN's start and stop by this long."""

_PREFIX = "ip kairos_exit_"


async def enable(settings: VpnSettings) -> None:
    """Masquerade packets from the VPN, except those to pods and to the networks in `routes`. Raises NetworkError."""
    table = _table(settings.interface)
    behind = [route for route in settings.routes if route.version == 4 and route.prefixlen]
    spared = " ".join(f"ip daddr != {prefix}" for prefix in (settings.pool, *behind))
    commands = (
        f"add table {table}",
        f"flush table {table}",
        f"add chain {table} out {{ type nat hook postrouting priority 100; }}",
        f'add rule {table} out iifname "{settings.interface}" ip saddr {settings.pool} {spared} '
        'oifname != "cni*" oifname != "flannel*" oifname != "kube-*" masquerade',
    )
    try:
        await run_program("nft", "; ".join(commands), timeout=NFT_TIMEOUT)
    except KairosError as error:
        reason = str(error).rpartition("masquerade'")[2].lstrip(": ").partition("\n")[0]
        raise NetworkError(f"nft cannot set up masquerading: {reason}") from None


async def disable(settings: VpnSettings) -> None:
    """Delete the masquerading table, if it exists."""
    with suppress(KairosError):
        await run_program("nft", f"delete table {_table(settings.interface)}", timeout=NFT_TIMEOUT)


async def remove_orphans() -> None:
    """Delete the nftables tables whose VPN interface no longer exists. The tables of other running agents stay."""
    with suppress(KairosError):  # without nft, no table was created
        _, listed = await run_program("nft", "list tables", timeout=NFT_TIMEOUT)
        in_use = {_table(name) for _, name in socket.if_nameindex()}
        for table in set(re.findall(rf"^table ({_PREFIX}\w+)$", listed, re.MULTILINE)) - in_use:
            await run_program("nft", f"delete table {table}", timeout=NFT_TIMEOUT)


def _table(interface: str) -> str:
    return _PREFIX + re.sub(r"[^A-Za-z0-9]", "_", interface)
