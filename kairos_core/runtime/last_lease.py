"""Saves this node's VPN address on disk, because the lease in the ledger expires if the machine is off for a day."""

from __future__ import annotations

import logging
from ipaddress import IPv4Address
from pathlib import Path

from kairos_core.host.damaged_files import is_lines, read_intact
from kairos_core.host.files import write_whole
from kairos_core.model import PeerId

logger = logging.getLogger(__name__)

FILE = "leased-address"
"""The file with this node's VPN address. The lease in the ledger expires if the machine is off for a day."""


def saved_lease(state: Path) -> tuple[IPv4Address, str] | None:
    """Return the saved VPN address and the peer id that has held it, or None if the file is missing or damaged."""
    try:
        address, peer = read_intact(state / FILE, is_lines).decode().split()
        return IPv4Address(address), peer
    except OSError, ValueError:
        return None


class LastLease:
    """The file that stores the VPN address that this node last held."""

    def __init__(self, state: Path, me: PeerId) -> None:
        self._file = state / FILE
        self._me = me

    def load(self) -> IPv4Address | None:
        """Return the saved VPN address, or None if the file is missing, damaged or from another node identity."""
        lease = saved_lease(self._file.parent)
        return lease[0] if lease and lease[1] == str(self._me) else None

    def save(self, address: IPv4Address) -> None:
        """Save the VPN address to the file. A failure is only logged, since the network works without the file."""
        if address != self.load():
            try:
                write_whole(self._file, f"{address} {self._me}\n".encode())
            except OSError as error:
                logger.warning("cannot save this node's VPN address in %s: %s", self._file, error.strerror)
