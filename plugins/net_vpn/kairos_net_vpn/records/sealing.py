"""Encrypts frames from the TUN device into datagrams for a Kairos peer. No I/O."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from functools import lru_cache

from kairos_net_vpn.records.ciphers import derive_cipher
from kairos_net_vpn.records.datagrams import (
    HEADER_SIZE,
    MAX_DATAGRAMS,
    TAG,
    WHOLE,
    WORD,
    Buffer,
    can_overlay,
    overlay,
    save_covered,
)
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.fragment_buffer import MAX_GROUP, MAX_MEMBERS
from kairos_net_vpn.records.headers import (
    CHACHA,
    CONTROL,
    MAX_GROUPS,
    NONCE_FIELDS,
    PACKETS,
    REPORT,
    REPORT_BODY,
    SUPER,
    build_headers,
)
from kairos_net_vpn.records.layout import GroupLayout, GroupSizes, RecordLayout
from kairos_net_vpn.records.send_buffer import SendBuffer
from kairos_net_vpn.records.vnet import GSO_UDP_L4, check_super


class Sealer:
    """Encrypts the outgoing data of one session. Datagram sizes must be multiples of 8."""

    __slots__ = ("_cipher", "_encrypt", "_flags", "_index", "_single_packets", "counter")

    def __init__(self, key: bytes, remote_index: int, *, chacha: bool) -> None:
        self._cipher = derive_cipher(key, chacha=chacha)
        self._flags = CHACHA if chacha else 0
        self._encrypt = self._cipher.encrypt_into
        self._index = remote_index.to_bytes(4, "little")
        self._single_packets = self._index + bytes([self._flags | PACKETS, 1, 0, 0])
        """The first half of the header of a PACKETS group in a single datagram."""
        self.counter = 0
        """The counter of the next group. The caller has checked that it is below MAX_COUNTER."""

    def seal_super(self, frame: memoryview, layout: RecordLayout, group: GroupLayout, to: SendBuffer) -> memoryview:
        """Encrypt a GSO packet as a single chunk, and return the resulting datagrams in the send buffer `to`."""
        second = (layout.stride | self.counter << 16).to_bytes(WORD, "little")
        self.counter += 1
        views = (to.group is group and to.views) or to.find_views(group)
        head, nonce, sealed, wire, first_halves, second_halves, first_saved, second_saved = views
        firsts = group.first_halves
        head[WHOLE] = group.first_half + second
        self._encrypt(nonce, frame, None, sealed)
        first_saved[WHOLE] = first_halves
        second_saved[WHOLE] = second_halves
        first_halves[WHOLE] = firsts
        second_halves[WHOLE] = array("Q", second * len(firsts))
        return wire

    def layout(self, frame: memoryview, size: int, members: int) -> RecordLayout:
        """Compute how to split a GSO packet into encrypted chunks of about `members` datagrams each.

        Raises Refused (malformed, oversized).
        """
        sizes = _choose_sizes(frame, size, members)
        groups = -(-(len(frame) - sizes.header) // sizes.stride)
        used = (groups - 1) * (sizes.plain + TAG - sizes.stride) + len(frame) + TAG
        datagrams = -(-used // (size - HEADER_SIZE))
        if datagrams > MAX_DATAGRAMS or groups > MAX_GROUPS:
            raise Refused(VpnDrop.OVERSIZED)
        head = self._index + NONCE_FIELDS.pack(self._flags | SUPER, sizes.members, 0, 0, sizes.stride, 0)[:12]
        headers = build_headers(head, sizes.members, datagrams, is_last=True)
        firsts = memoryview(bytes(memoryview(headers).cast("Q")[::2])).cast("Q")
        group = _group_layout(firsts, len(frame), size) if groups == 1 else None
        return RecordLayout(sizes, groups, datagrams, size, sizes.stride, firsts, group)

    def seal_slices(self, frame: memoryview, length: int, layout: RecordLayout, to: Buffer) -> memoryview:
        """Encrypt a GSO packet of `length` bytes in several chunks into the buffer `to`, and return its datagrams.

        Each group has the headers of the GSO packet and a slice of its payload. The slices are sealed from front to
        back: after each one, the headers are written over its end, directly before the next slice. A group is filled up
        with the beginning of the next slice, the last one with zeros. So `frame` is overwritten, and must have as many
        bytes of free space after the GSO packet.
        """
        second = (layout.stride | self.counter << 16).to_bytes(WORD, "little")
        self.counter += layout.groups
        (members, header, stride, plain) = layout.sizes
        size = layout.size
        padding = plain - header - stride
        frame[length : length + padding] = bytes(padding)
        template = bytes(frame[:header])
        heads = bytearray(HEADER_SIZE * layout.datagrams)
        columns = memoryview(heads).cast("Q")
        columns[::2] = layout.first_halves
        columns[1::2] = memoryview(second * layout.datagrams).cast("Q")
        encrypt = self._encrypt
        at = 0
        start = 0
        end = 0
        for first in range(0, layout.datagrams, members):
            count = min(members, layout.datagrams - first)
            last = length if count + first == layout.datagrams else at + plain
            nonce = HEADER_SIZE * first + 4
            start = size * first
            begin = start + HEADER_SIZE * count
            end = begin + last - at + TAG
            encrypt(heads[nonce : nonce + 12], frame[at:last], None, to.octets[begin:end])
            save_covered(to.words, overlay(start, size, count))
            at += stride
            frame[at : at + header] = template
        step = size // WORD
        words = layout.datagrams * size // WORD
        to.words[:words:step] = columns[::2]
        to.words[1:words:step] = columns[1::2]
        return to.octets[:end]

    def seal_packets(self, plain: bytes) -> bytes:
        """Encrypt several small packets as a single datagram. The caller has checked that they fit."""
        head = self._single_packets + (self.counter << 16).to_bytes(WORD, "little")
        self.counter += 1
        return head + self._cipher.encrypt(head[4:], plain, None)

    def seal_bundles(self, bundles: Sequence[bytes], size: int, to: Buffer) -> list[memoryview]:
        """Encrypt several payloads of small frames into the buffer `to`. Return the datagrams, for one send call.

        There are at most MAX_DATAGRAMS. A bundle that does not fit one datagram takes several.
        """
        datagrams: list[memoryview] = []
        for group, plain in enumerate(bundles):
            datagrams += self._seal_group((PACKETS, group), plain, size, (to, len(datagrams) * size))
        self.counter += len(bundles)
        return datagrams

    def seal_single(self, kind: int, plain: bytes) -> bytes:
        """Encrypt a message into one datagram. The caller must have checked that the message fits."""
        head = self._index + NONCE_FIELDS.pack(self._flags | kind, 1, 0, 0, 0, self.counter)[:12]
        self.counter += 1
        return head + self._cipher.encrypt(head[4:], plain, None)

    def seal_report(self, lost: int, arrived: int) -> bytes:
        """Encrypt a loss report as a single datagram."""
        return self.seal_single(REPORT, REPORT_BODY.pack(min(lost, 0xFFFFFFFF), min(arrived, 0xFFFFFFFF)))

    def seal_control_frame(self, plain: bytes, size: int) -> list[memoryview]:
        """Encrypt a control frame, and return it as datagrams of at most `size` bytes.

        The frame has at most MAX_GROUP bytes with its tag, and takes at most MAX_MEMBERS datagrams.
        """
        members = -(-(len(plain) + TAG) // (size - HEADER_SIZE))
        sealed = self._seal_group((CONTROL, 0), plain, size, (Buffer(len(plain) + TAG + HEADER_SIZE * members), 0))
        self.counter += 1
        return sealed

    def _seal_group(
        self, kind_and_group: tuple[int, int], plain: bytes, size: int, place: tuple[Buffer, int]
    ) -> list[memoryview]:
        """Encrypt a plaintext in one cipher call, and return the ciphertext split into datagrams of `size` bytes.

        `kind_and_group` has the group's kind and its number in the record, `place` a buffer and the byte to begin at.
        """
        (kind, group) = kind_and_group
        (to, start) = place
        members = -(-(len(plain) + TAG) // (size - HEADER_SIZE))
        nonce = NONCE_FIELDS.pack(self._flags | kind, members, 0, group, 0, self.counter)[:12]
        begin = start + HEADER_SIZE * members
        end = begin + len(plain) + TAG
        self._encrypt(nonce, plain, None, to.octets[begin:end])
        to.octets[start : start + HEADER_SIZE] = self._index + nonce
        if members > 1:
            save_covered(to.words, overlay(start, size, members))
            for member in range(1, members):
                at = start + member * size
                to.octets[at : at + HEADER_SIZE] = self._index + nonce[:2] + bytes([member]) + nonce[3:]
        return [to.octets[at : min(at + size, end)] for at in range(start, end, size)]


def _choose_sizes(frame: memoryview, size: int, members: int) -> GroupSizes:
    """Return the chunk sizes for encrypting a GSO packet. TCP may be split anywhere, UDP only between packets.

    Raises Refused (malformed, oversized).
    """
    unit = frame[4] | frame[5] << 8 if frame[1] == GSO_UDP_L4 else 1
    return _sizes_for(check_super(frame), unit, size, members)


@lru_cache(maxsize=256)
def _sizes_for(header: int, unit: int, size: int, members: int) -> GroupSizes:
    """Return the sizes of the encrypted chunks for a GSO packet.

    `header` is the size of the packet's headers. The payload can be split only at multiples of `unit` bytes.

    A group gets more than `members` datagrams if one unit would not fit otherwise. Raises Refused (oversized).
    """
    chunk = size - HEADER_SIZE
    members = max(1, min(members, MAX_GROUP // chunk, size // HEADER_SIZE))
    while members <= MAX_MEMBERS and members * chunk <= MAX_GROUP and can_overlay(size, members):
        plain = members * chunk - TAG
        stride = (plain - header) // unit * unit
        if stride > 0:
            return GroupSizes(members, header, stride, plain)
        members += 1
    raise Refused(VpnDrop.OVERSIZED)


def _group_layout(firsts: memoryview, length: int, size: int) -> GroupLayout:
    """Return the send buffer layout for a frame of `length` bytes that is encrypted as a single chunk."""
    begin = HEADER_SIZE * len(firsts)
    sealed = slice(begin, begin + length + TAG)
    return GroupLayout(firsts[:1].tobytes(), firsts[1:], sealed, overlay(0, size, len(firsts)))
