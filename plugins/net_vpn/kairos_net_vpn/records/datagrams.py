"""Buffers of equal-sized datagrams, as one system call with UDP_SEGMENT or UDP_GRO sends or receives them.

The cipher writes the ciphertext of a group in one piece, and the kernel sends it as several datagrams without a copy.
Each datagram has a header of 16 bytes. All headers but the first lie *over* the ciphertext. The ciphertext that they
cover is saved between the first header and the beginning of the ciphertext:

    written by the cipher   [header 0][ free  ][ ciphertext ........................................ ]
    on the wire             [header 0][ saved ][ ciphertext ...][header 1]...........[header 2]......]
                            |<--------------- size ------------>|<----- size ------->|<-- the rest ->|

With `members` datagrams the saved area has 16 x (members - 1) bytes: first the bytes under the first half of each
header, then the bytes under the second half. So a few copies with a stride write all headers of a group, or take them
off. This needs datagram sizes that are multiples of 8, and a saved area that ends within the first datagram.

One contiguous buffer is 5 % faster than scatter-gather I/O.
"""

from __future__ import annotations

import mmap
import socket
from functools import lru_cache
from typing import NamedTuple

HEADER_SIZE = 16
WORD = 8
TAG = 16
"""Bytes of authentication tag that the ciphers add to a plaintext."""
MAX_DATAGRAMS = 128
"""Maximum datagrams in one record: UDP_MAX_SEGMENTS in linux/udp.h (64 before Linux 6.9)."""
MAX_PAYLOAD = 65507
"""Maximum bytes in one UDP datagram over IPv4, and therefore in one send with UDP_SEGMENT."""
MAX_RECEIVED = 0xFFFF
"""Maximum bytes of one receive call. A receive buffer always has this size, since the kernel discards what does not
fit."""
MAX_SEGMENTS = 64
"""Maximum datagrams in one send call. Every kernel with UDP_SEGMENT accepts this many."""
UDP_SEGMENT = 103
SOL_UDP = socket.IPPROTO_UDP

_MIN_MAPPED = 1 << 17
"""Buffers of this many bytes or more use mmap (glibc's M_MMAP_THRESHOLD). Lowering it adds system calls to the packet
path."""


def allocate(size: int) -> memoryview:
    """Allocate `size` zero bytes. A large buffer is an anonymous mmap, so its pages use memory only once written.

    Large buffers are sized for the worst burst, and mostly hold far less. A bytearray would be resident as a whole.
    """
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE) if size >= _MIN_MAPPED else bytearray(size))


class Buffer:
    """A memory buffer that can be accessed as bytes or as 8-byte words."""

    __slots__ = ("octets", "words")

    def __init__(self, size: int) -> None:
        """Allocate at least `size` bytes, all zero."""
        self.octets = allocate(-(-size // WORD) * WORD)
        self.words = self.octets.cast("Q")


WHOLE = slice(None)
"""The slice `[:]`, created once: `target[WHOLE] = source` copies into a view."""


class Overlay(NamedTuple):
    """The buffer positions at which datagram headers overwrite ciphertext, and where that ciphertext is saved.

    Positions count 8-byte words. A header has two words (halves). An encrypted chunk's first header overwrites nothing.
    """

    first_halves: slice
    second_halves: slice
    first_saved: slice
    second_saved: slice


def can_overlay(size: int, members: int) -> bool:
    """Return True if ciphertext can be split into datagrams in place, by writing the headers over it.

    `members` is the number of datagrams. The overwritten bytes are saved; see `Overlay`.
    """
    return members == 1 or (not size % WORD and HEADER_SIZE * members <= size)


@lru_cache(maxsize=1024)
def overlay(start: int, size: int, members: int) -> Overlay:
    """Return the buffer positions of the headers of consecutive datagrams.

    The first datagram begins at byte `start`, which must be a multiple of 8. See `can_overlay`.
    """
    begin = start // WORD
    stride = size // WORD
    end = begin + stride * members
    others = members - 1
    return Overlay(
        slice(begin + stride, end, stride),
        slice(begin + stride + 1, end, stride),
        slice(begin + 2, begin + 2 + others),
        slice(begin + 2 + others, begin + 2 + 2 * others),
    )


def save_covered(words: memoryview, places: Overlay) -> None:
    """Save the ciphertext bytes that the datagram headers are about to overwrite."""
    words[places.first_saved] = words[places.first_halves]
    words[places.second_saved] = words[places.second_halves]


def restore_covered(words: memoryview, places: Overlay) -> None:
    """Restore the ciphertext bytes that the datagram headers overwrote. It is safe to call this more than once."""
    words[places.first_halves] = words[places.first_saved]
    words[places.second_halves] = words[places.second_saved]


class ReceiveBuffer(Buffer):
    """Holds the datagrams that one system call received.

    There are `count` datagrams with a total of `length` bytes. The last has `tail` bytes, and each other has `size`
    bytes.
    """

    __slots__ = ("_headers", "count", "length", "size", "tail")

    def __init__(self, room: int = MAX_RECEIVED) -> None:
        super().__init__(room)
        self.set(1, 1)

    @classmethod
    def copy(cls, wire: bytes, size: int) -> ReceiveBuffer:
        """Copy relayed datagrams of `size` bytes from `wire` into a new receive buffer."""
        copied = cls(len(wire))
        copied.octets[: len(wire)] = wire
        copied.set(len(wire), size)
        return copied

    def set(self, length: int, size: int) -> None:
        """Store the total length and the datagram size of the batch just received. Both must be at least 1 byte."""
        self.length = length
        self.size = size
        self.count = count = -(-length // size)
        self.tail = length - (count - 1) * size
        self._headers: bytearray | None = None

    @property
    def headers(self) -> bytearray:
        """Return a copy of the headers of all datagrams in this buffer.

        The copy is built on first use. The last datagram is skipped if its header is truncated.
        """
        if self._headers is None:
            self._headers = self._gather(self.count - (self.tail < HEADER_SIZE))
        return self._headers

    def _gather(self, count: int) -> bytearray:
        headers = bytearray(HEADER_SIZE * count)
        if self.size % WORD:
            for at in range(count):
                start = at * self.size
                headers[HEADER_SIZE * at : HEADER_SIZE * (at + 1)] = self.octets[start : start + HEADER_SIZE]
        elif count:
            stride = self.size // WORD
            words = memoryview(headers).cast("Q")
            words[::2] = self.words[: stride * count : stride]
            words[1::2] = self.words[1 : stride * count : stride]
        return headers

    def datagram(self, at: int) -> memoryview:
        """Return a memoryview of one datagram, selected by its zero-based index."""
        start = at * self.size
        return self.octets[start : start + (self.size if at < self.count - 1 else self.tail)]
