"""Encodes the relay addresses published in the DHT for members that can reach peers only through a relay. No I/O.

    since u32 | HOST:PORT of each relay in ASCII, with spaces between | zeros

The data is split into pieces of 22 bytes. Each fills a record slot whose `who` is zero, which older versions skip as
padding.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

PIECE, _SINCE = 22, 4

MAX_TEXT = 6 * PIECE - _SINCE
"""Maximum total length of the addresses. Every 22 characters use the slot of one member's record."""


@dataclass(frozen=True, slots=True, order=True)
class RelayList:
    """The relay addresses that a node published at time `since` (Unix seconds). A newer list replaces an older one."""

    since: int = 0
    addresses: tuple[str, ...] = ()

    @classmethod
    def fitting(cls, since: int, addresses: Iterable[str]) -> RelayList:
        """Create a relay list, omitting addresses that are not printable ASCII or exceed the size limit MAX_TEXT."""
        taken: list[str] = []
        for address in addresses:
            is_plain = address and all("!" <= character <= "~" for character in address)
            if is_plain and len(" ".join([*taken, address])) <= MAX_TEXT:
                taken.append(address)
        return cls(min(since, (1 << 32) - 1), tuple(taken)) if taken else cls()

    @classmethod
    def decode(cls, data: bytes) -> RelayList:
        """Decode a relay list from the bytes that the method `pieces` produced. Invalid parts are left out."""
        return cls.fitting(int.from_bytes(data[:_SINCE]), data[_SINCE:].rstrip(b"\0").decode("latin-1").split(" "))

    def pieces(self) -> list[bytes]:
        """Encode the relay addresses as fixed-size chunks for the DHT address list; [] if there are no relays."""
        data = self.since.to_bytes(_SINCE) + " ".join(self.addresses).encode() if self.addresses else b""
        return [data[at : at + PIECE].ljust(PIECE, b"\0") for at in range(0, len(data), PIECE)]
