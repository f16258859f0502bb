"""Runs nft(8) to replace or delete one table."""

from __future__ import annotations

import asyncio
from subprocess import PIPE

from kairos_core.errors import NetworkError
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.host.processes import child_process

__all__ = ["delete_table", "run_nft"]

NFT_TIMEOUT = 20.0
"""Seconds after which nft is killed."""


async def replace_table(name: str, commands: str) -> None:
    """Delete an nftables table if it exists, and run `commands` in the same transaction. Raises NetworkError."""
    await run_nft(f"add table {name}\ndelete table {name}\n{commands}")


async def delete_table(name: str) -> None:
    """Delete an nftables table, such as `inet example`, if it exists. Raises NetworkError."""
    await replace_table(name, "")


async def run_nft(commands: str) -> str:
    """Run nft commands as one transaction, and return their output. Raises NetworkError."""
    if (nft := find_nft()) is None:
        raise NetworkError("nft is missing")
    try:
        child = child_process(nft, "-f", "-", stdin=PIPE, stdout=PIPE, stderr=PIPE)
        async with child as process, asyncio.timeout(NFT_TIMEOUT):
            output, errors = await process.communicate(f"{commands}\n".encode())
    except TimeoutError:
        raise NetworkError(f"nft did not exit within {NFT_TIMEOUT:.0f} s") from None
    except OSError as error:
        raise NetworkError(f"cannot run nft ({error.strerror})") from None
    if process.returncode:
        reason = errors.decode(errors="replace").strip().partition("\n")[0].rpartition("Error: ")[2]
        raise NetworkError(f"nft failed ({reason})")
    return output.decode(errors="replace")
