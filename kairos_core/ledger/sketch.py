"""A sketch: a compact summary of a set of IDs. The cost of comparing two sets grows only with their difference.

Source: Yang, Gilad, Alizadeh 2024, "Practical Rateless Set Reconciliation" (SIGCOMM; arXiv:2402.02668). A sketch is an
infinite row of cells, each the sum of the IDs mapped to it; an ID maps to cell i with probability 1 / (1 + i / 2). A
long enough prefix (1.4 to 1.7 cells per difference) is decoded by peeling: read the ID from a cell that holds only one,
and remove it from its other cells, which may leave single IDs in those.

A cell is 16 bytes, `xor of ids 8 | xor of their checks 8`, and a 128-bit integer in memory; adding and removing are the
same XOR. The paper's count field is omitted: the check identifies a cell with one ID (wrong once in 2^64), and each
side knows from its own set which side holds the ID.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from functools import lru_cache
from math import ceil, sqrt

from kairos_core.errors import ProtocolError
from kairos_core.net.drops import Drop

CELLS = 512
"""Number of cells kept up to date. They decode differences of up to about 350 IDs; larger ones need a stream.
Multiplying it by e makes each new entry update 2 more cells."""

CELL = 16
ID = 8
_MULTIPLIER = 0xDA942042E4DD58B5  # of a Lehmer generator, as in the paper's implementation
_MASK = (1 << 64) - 1


class Sketch:
    """A compact summary of a set of entry IDs, from which two nodes can compute how their ledgers differ.

    The summary has CELLS cells. Only members know its hash key (`network`).
    """

    def __init__(self, network: bytes) -> None:
        self._network = network
        self._cells = [0] * CELLS

    def toggle(self, short_id: bytes) -> None:
        """Add an ID to the summary (sketch), or remove the ID if it is present. Updates about 11 cells in 5 us."""
        word, places = _map(short_id, self._network, CELLS)
        for place in places:
            self._cells[place] ^= word

    def encode(self, start: int, count: int) -> bytes:
        """Encode up to `count` sketch cells, beginning at index `start`. Each cell takes 16 bytes."""
        return b"".join(cell.to_bytes(CELL) for cell in self._cells[start : start + count])

    def difference(self, theirs: Sequence[int]) -> set[bytes] | None:
        """Return the symmetric difference of the two sets, or None if there are too few cells to decode it.

        `theirs` is a prefix of the peer's cells. The result has at most one ID per cell. Raises ProtocolError
        (bad_sketch) for cells that no set could produce.
        """
        cells = [one ^ other for one, other in zip(self._cells, theirs, strict=False)]
        return _peel(cells, self._network)


def decode_cells(raw: bytes) -> list[int]:
    """Decode sketch cells from bytes, ignoring an incomplete cell at the end."""
    return [int.from_bytes(raw[at : at + CELL]) for at in range(0, len(raw) - CELL + 1, CELL)]


def _peel(cells: list[int], network: bytes) -> set[bytes] | None:
    found: set[bytes] = set()
    waiting = [place for place, cell in enumerate(cells) if cell]
    while waiting:
        at = waiting.pop()
        cell = cells[at]
        short_id = (cell >> 64).to_bytes(ID)
        word, places = _map(short_id, network, len(cells))
        if not cell or word != cell:
            continue
        # Impossible for a real set: an ID in a cell that it does not map to, or still present after its removal.
        if at not in places or short_id in found:
            raise ProtocolError(Drop.BAD_SKETCH)
        found.add(short_id)
        for place in places:
            cells[place] ^= word
        waiting.extend(place for place in places if cells[place])
    return None if any(cells) else found


@lru_cache(maxsize=1024)  # a renewed entry leaves the cells it was in; nodes of one process share entries
def _map(short_id: bytes, network: bytes, size: int) -> tuple[int, tuple[int, ...]]:
    """Compute how an entry ID is stored in the summary (sketch): its value with a checksum, and its cells.

    The cell indexes are sorted and below `size`.

    The steps of the paper's section 5.3, in floating point as IEEE 754 rounds it, the same everywhere.
    """
    digest = hashlib.blake2b(short_id, digest_size=16, key=network, person=b"kairos sketch").digest()
    word = int.from_bytes(short_id + digest[:8])
    state = int.from_bytes(digest[8:]) | 1
    place = 0
    places = []
    while place < size:
        places.append(place)
        state = state * _MULTIPLIER & _MASK
        place += ceil((place + 1.5) * (4294967296.0 / sqrt(state + 1.0) - 1.0))
    return word, tuple(places)
