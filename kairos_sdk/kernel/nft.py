"""Runs nft(8) to load tables, and knows from the kernel's notifications whether another program has changed them.

Loading a table is one transaction, so any further transaction on it is foreign. No ruleset is ever listed or parsed.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable

from kairos_core.errors import NetworkError
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.host.processes import run_process
from kairos_sdk.kernel.events import NFTABLES, Subscription, transactions

NFT_TIMEOUT = 20.0
"""Seconds after which nft is killed."""


async def replace_table(name: str, commands: str) -> None:
    """Delete an nftables table if it exists, and run `commands` in the same transaction. Raises NetworkError."""
    await run_nft(f"add table {name}\ndelete table {name}\n{commands}")


async def delete_table(name: str) -> None:
    """Delete an nftables table, such as `inet example`, if it exists. Raises NetworkError."""
    await replace_table(name, "")


def remove_table(name: str) -> bool:
    """Delete an nftables table, and return whether it existed. This blocks, so it also works in a cancelled task."""
    nft = find_nft()
    if nft is None:
        return False
    return subprocess.run((nft, f"delete table {name}"), capture_output=True, check=False).returncode == 0


async def run_nft(commands: str) -> str:
    """Run nft commands as one transaction, and return their output. Raises NetworkError."""
    if (nft := find_nft()) is None:
        raise NetworkError("nft is missing")
    try:
        code, output, errors = await run_process(nft, "-f", "-", stdin=[f"{commands}\n".encode()], timeout=NFT_TIMEOUT)
    except TimeoutError:
        raise NetworkError(f"nft did not exit within {NFT_TIMEOUT:.0f} s") from None
    except OSError as error:
        raise NetworkError(f"cannot run nft ({error.strerror})") from None
    if code:
        reason = errors.strip().partition("\n")[0].rpartition("Error: ")[2]
        raise NetworkError(f"nft failed ({reason})")
    return output


class Tables:
    """Manages Kairos' nftables tables. Calls `wake` when a table may have changed."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self.loaded: dict[str, str] = {}
        """The commands with which each table was last loaded."""
        self._wake = wake
        self._transactions: dict[str, set[bytes]] = {}  # by table, since just before it was loaded
        self._unknown: set[str] = set()  # notifications about these tables may have been lost
        self._subscription: Subscription | None = None

    def is_intact(self, name: str, commands: str) -> bool:
        """Return True if the kernel has the table exactly as these commands create it."""
        if self._subscription is not None:
            self._subscription.drain()
        return self.loaded.get(name) == commands and name not in self._unknown and not self.was_changed(name)

    def was_changed(self, name: str) -> bool:
        """Return True if another program is known to have changed or deleted the table."""
        return len(self._transactions.get(name, ())) > 1

    async def load(self, name: str, commands: str) -> None:
        """Replace a table. Raises KairosError."""
        try:
            self._subscription = self._subscription or Subscription(NFTABLES, self._receive)
        except OSError as error:
            raise NetworkError(f"cannot watch nftables ({error.strerror})") from None
        self._subscription.drain()
        self.loaded[name] = ""
        self._transactions[name] = set()
        await replace_table(name, commands)
        self._subscription.drain()
        self.loaded[name] = commands
        self._unknown.discard(name)  # otherwise a table that overflows the queue by itself would be loaded forever
        self._transactions[name] = self._transactions[name] or {b""}

    async def delete(self, name: str) -> None:
        """Delete a table. Raises KairosError."""
        self.loaded[name] = ""
        self._transactions.pop(name, None)
        await delete_table(name)
        del self.loaded[name]
        if not self.loaded:
            self.close()

    def close(self) -> None:
        """Stop watching. The tables stay in the kernel."""
        if self._subscription is not None:
            self._subscription.close()
        self._subscription = None
        self._unknown = set(self.loaded)

    def _receive(self, datagram: bytes | None) -> None:
        for name, seen in self._transactions.items():
            if datagram is None:
                self._unknown.add(name)
            elif len(seen) <= 1:
                seen.update(transactions(datagram, name.partition(" ")[2]))
                if len(seen) <= 1:
                    continue
            self._wake()
