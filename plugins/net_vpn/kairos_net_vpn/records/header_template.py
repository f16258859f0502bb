"""Caches the datagram headers of a GSO packet, to recognise later ones that differ only in the counter. No I/O.

The GSO packets of a stream have the same size and layout. Comparing all headers in one step takes a third of the time
of parsing them.
"""

from __future__ import annotations

from typing import NamedTuple

from kairos_net_vpn.records.datagrams import HEADER_SIZE, WORD, Overlay, ReceiveBuffer, overlay
from kairos_net_vpn.records.fragment_buffer import MAX_MEMBERS, Fragment, max_group_length
from kairos_net_vpn.records.reassembly import GroupRun

MAX_TEMPLATES = 16
"""Templates in the cache of a session, 2 KB each. Raising it helps streams of super-packets with many sizes."""

# The two halves of a header, as 8-byte words.
_FIRST = slice(0, 1)
_SECOND = slice(1, 2)

_MEMBER = 6
_MEMBERS = bytes(range(MAX_MEMBERS))


class TemplateViews(NamedTuple):
    """Memory views of the fields in the receive buffer, for a GSO packet that was encrypted in one piece.

    `second` is the second half of the first header. There are `others` further headers, whose first halves must equal
    `expected`; `first_halves` and `second_halves` are their halves, `first_saved` and `second_saved` the ciphertext
    that they cover. Then the nonce, the ciphertext, and the place for the decrypted `frame`.
    """

    template: HeaderTemplate
    others: int
    expected: bytes
    second: memoryview
    first_halves: memoryview
    second_halves: memoryview
    first_saved: memoryview
    second_saved: memoryview
    nonce: memoryview
    sealed: memoryview
    frame: memoryview


class HeaderTemplate:
    """The cached datagram headers of an encrypted GSO packet.

    `datagrams` is the number of datagrams, and `size` is their size in bytes.
    """

    __slots__ = (
        "_expected",
        "_first_half",
        "_max_tail",
        "_second_halves",
        "_stride",
        "datagrams",
        "first_halves",
        "groups",
        "kind",
        "number",
        "places",
        "size",
        "step",
        "stride",
    )

    def __init__(self, run: GroupRun) -> None:
        head = run.head
        count = run.datagrams
        self.stride = head.stride
        self.kind = head.kind
        self.groups = run.groups
        self.size = run.size
        self.datagrams = count
        self.step = run.step
        """Bytes from one group to the next."""
        self.places: list[tuple[int, Overlay]] = []
        """For each group: the bytes from its beginning to its ciphertext, and its overlay."""
        for first in range(0, count, head.members):
            members = min(head.members, count - first)
            self.places.append((HEADER_SIZE * members, overlay(first * run.size, run.size, members)))
        words = run.size // WORD
        end = count * run.size // WORD
        self.first_halves = slice(0, end, words)
        self._second_halves = slice(1, end, words)
        headers = memoryview(run.headers)[run.nonce - 4 :][: HEADER_SIZE * count]  # another record may follow
        self._expected = headers.cast("Q")[::2].tobytes()
        self._first_half = self._expected[:WORD]
        self._stride = head.stride.to_bytes(2, "little")
        self._max_tail = min(run.size, max_group_length(count) - (count - 1) * run.size)
        """Maximum bytes of the last datagram."""
        self.number = run.counter
        """The number of the record that matched last."""

    def matches(self, words: memoryview) -> bool:
        """Return True if the first datagrams in a buffer have the cached headers.

        On a match, the nonce counter of the datagrams is stored in `self.number`.
        """
        second = words[_SECOND].tobytes()
        if (
            words[self.first_halves].tobytes() != self._expected
            or words[self._second_halves].tobytes() != second * self.datagrams
            or second[:2] != self._stride
        ):
            return False
        self.number = int.from_bytes(second[2:], "little")
        return True

    def views(self, wire: ReceiveBuffer, frame: memoryview) -> TemplateViews:
        """Return the memoryviews needed to decrypt a received single-chunk GSO packet into `frame`."""
        octets = wire.octets
        words = wire.words
        (begin, place) = self.places[0]
        return TemplateViews(
            self,
            self.datagrams - 1,
            self._expected[WORD:],
            octets[WORD:HEADER_SIZE],
            words[place.first_halves],
            words[place.second_halves],
            words[place.first_saved],
            words[place.second_saved],
            octets[4:HEADER_SIZE],
            octets[begin : wire.length],
            frame,
        )

    def find_fragment(self, wire: ReceiveBuffer) -> Fragment | None:
        """Return the received datagrams as a Fragment of a GSO packet if they match these cached headers, else None.

        After a lost datagram the kernel's GRO begins a new receive for IPv4, but not for IPv6. So datagrams may be
        missing in the middle.
        """
        words = wire.words
        count = wire.count
        datagrams = self.datagrams
        size = self.size
        second = words[_SECOND].tobytes()
        if self.groups > 1 or count >= datagrams or second[:2] != self._stride:
            return None
        if count == 1:
            firsts = words[_FIRST].tobytes()
        else:
            end = count * size // WORD
            step = size // WORD
            firsts = words[:end:step].tobytes()
            if wire.size != size or words[1:end:step].tobytes() != second * count:
                return None
        first = firsts[_MEMBER]
        received = _MEMBERS[first : first + count]
        if firsts != self._expected[WORD * first : WORD * (first + count)]:
            received = firsts[_MEMBER::WORD]
            views = bytearray(firsts)
            views[_MEMBER::WORD] = bytes(count)
            if (
                views != self._expected[:WORD] * count
                or bytes(sorted(set(received))) != received
                or received[-1] >= datagrams
            ):
                return None
        if wire.tail != size if received[-1] < datagrams - 1 else not HEADER_SIZE <= wire.tail <= self._max_tail:
            return None
        return Fragment(self._first_half + second, int.from_bytes(second[2:], "little"), received, datagrams, size)

    def restore(self, words: memoryview) -> None:
        """Restore the datagram headers in the receive buffer, after ciphertext was moved over them for decryption."""
        second = self._stride + self.number.to_bytes(6, "little")
        words[self.first_halves] = memoryview(self._expected).cast("Q")
        words[self._second_halves] = memoryview(second * self.datagrams).cast("Q")


class HeaderTemplates:
    """A session's cache of expected datagram headers, keyed by the number of datagrams in a GSO packet."""

    __slots__ = ("_known", "latest")

    def __init__(self) -> None:
        self._known: dict[int, HeaderTemplate] = {}
        self.latest: HeaderTemplate | None = None
        """The most recently used template."""

    def __len__(self) -> int:
        return len(self._known)

    def find(self, datagrams: int) -> HeaderTemplate | None:
        latest = self.latest
        return latest if latest is not None and latest.datagrams == datagrams else self._known.get(datagrams)

    def learn(self, run: GroupRun) -> None:
        """Cache the datagram headers of a received GSO packet.

        Does nothing unless the packet is complete and begins at the start of the receive buffer.

        The size of its datagrams must be a multiple of 8.
        """
        if run.head.group or not run.is_last or not run.nonce_step or run.start or run.size % WORD:
            return
        self.use(HeaderTemplate(run))

    def use(self, template: HeaderTemplate) -> None:
        """Mark a template as most recently used. A full cache evicts the least recently used one."""
        self._known.pop(template.datagrams, None)
        if len(self._known) >= MAX_TEMPLATES:
            del self._known[next(iter(self._known))]
        self._known[template.datagrams] = self.latest = template
