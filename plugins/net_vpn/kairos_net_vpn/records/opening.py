"""Decrypts the datagrams from a Kairos peer into frames for the TUN device. No I/O.

The groups of a run are decrypted in reverse order into one buffer, each `stride` bytes after the previous one. The end
of each slice overwrites the headers of the next, which leaves one GSO packet without a copy. A run that lacks the
start or the end of its record gets corrected headers, and becomes a separate GSO packet.

Nothing is decrypted in place: `cryptography` rejects overlapping buffers, and a second buffer costs no extra time.
"""

from __future__ import annotations

import struct
from collections import Counter
from collections.abc import Iterator

from cryptography.exceptions import InvalidTag

from kairos_net_vpn.records.bundle import unbundle
from kairos_net_vpn.records.bundle_template import BundleTemplate
from kairos_net_vpn.records.ciphers import Decrypt, derive_cipher
from kairos_net_vpn.records.control_frames import RetransmitRequest
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG, WHOLE, Buffer, ReceiveBuffer, overlay, restore_covered
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.fragment_buffer import MAX_GROUP, BufferPool, FragmentBuffer
from kairos_net_vpn.records.header_template import HeaderTemplate, HeaderTemplates, TemplateViews
from kairos_net_vpn.records.headers import CHACHA, CONTROL, KIND, MAX_COUNTER, PACKETS, REPORT, SUPER, read_report
from kairos_net_vpn.records.loss import LossCounter
from kairos_net_vpn.records.reassembly import GroupRun, Reassembler, Span
from kairos_net_vpn.records.reorder_buffer import ReorderBuffer
from kairos_net_vpn.records.replay_window import ReplayWindow
from kairos_net_vpn.records.retransmit_requests import RetransmitRequests
from kairos_net_vpn.records.vnet import VNET_HEADER, check_super, correct_headers

_NONCE = slice(4, HEADER_SIZE)
_SINGLE_FIELDS = struct.Struct("<4xB2xB2xHI")
"""Header fields: the kind, the group, and the record number as 16 low and 32 high bits."""
_SECOND_HALF = struct.Struct("<8xQ")
"""Header fields: the stride (16 low bits) and the record number."""


class Opener:
    """Decrypts the datagrams of one session, using the pool `buffers`. Counts rejected datagrams in `drops`.

    Returned frames are views of `buffers.opened`, unless a method documents otherwise.
    """

    __slots__ = (
        "_aes", "_chacha", "_out", "_requests", "_templates", "_window", "buffers",
        "control_frames", "drops", "held", "last_counter", "losses", "reassembler", "report", "waiting",
    )  # fmt: skip

    def __init__(self, key: bytes, drops: Counter[VpnDrop], buffers: BufferPool) -> None:
        self._aes = derive_cipher(key, chacha=False)
        self._chacha = derive_cipher(key, chacha=True)
        self._window = ReplayWindow()
        self.buffers = buffers
        self._out = buffers.opened
        self.reassembler = Reassembler(drops, self._window.is_fresh, buffers)
        self._requests = RetransmitRequests()
        self.held = ReorderBuffer(buffers)
        self.last_counter = -1
        """The counter of the most recently decrypted group."""
        self.waiting = self.reassembler.waiting
        """The incomplete groups. `reassembler.due` says when to call `choose_requests`."""
        self._templates = HeaderTemplates()
        self.drops = drops
        self.losses = LossCounter()
        self.report: tuple[int, int] | None = None
        """The last loss report of the peer. The caller clears it after reading."""
        self.control_frames: list[bytes] = []
        """Received control frames. The caller reads and clears them after each call of `open`."""

    def choose_requests(self, now: float) -> list[RetransmitRequest]:
        """Return the retransmit requests to send now."""
        return self._requests.choose(self.reassembler, self.losses, now)

    def first_awaited(self, now: float) -> int | None:
        """Return the counter of the oldest encrypted chunk that still awaits retransmission, or None.

        Later GSO packets are delayed until this chunk is complete or its deadline passes.
        """
        return self._requests.first_awaited(self.waiting.values(), now) if self.waiting else None

    def check_requests_at(self, now: float) -> float | None:
        """Return the time of the next check for unanswered retransmit requests, or None if none is pending."""
        is_awaited = self.held or any(fragments.is_awaited for fragments in self.waiting.values())
        return now + self._requests.timeout if is_awaited else None

    def take_report(self, now: float) -> tuple[int, int]:
        """Return the numbers of lost encrypted chunks and received datagrams. Call this when a loss report is due."""
        return self.losses.take(now, self.reassembler.count_before(self.losses.highest) if self.waiting else 0)

    def open(self, wire: ReceiveBuffer, span: Span) -> Iterator[memoryview]:
        """Decrypt a range of datagrams that belong to this session, and yield their frames. Never raises.

        A frame is valid until the next one is taken from the iterator.
        """
        at, end, _ = span
        while at < end:
            used = 1
            frames: list[memoryview] = []
            try:
                run, used = self.reassembler.next_run(wire, at, span)
                if run is not None:
                    self._open(run, frames)
            except Refused as refused:
                self.drops[refused.drop] += 1
            yield from frames
            at += used

    def open_by_template(self, views: TemplateViews, decrypt: Decrypt, to: Buffer | None = None) -> memoryview | None:
        """Decrypt a single-chunk GSO packet whose headers match the cached headers in `views` (fast path).

        Decrypts into `to` if given. Returns None, and changes nothing, if a header differs from the template, the
        counter is not the highest so far, or authentication fails; then `open` must parse the datagrams. Four times as
        fast as `open`.
        """
        (
            template,
            others,
            expected,
            head,
            first_halves,
            second_halves,
            first_saved,
            second_saved,
            nonce,
            sealed,
            frame,
        ) = views
        second = head.tobytes()
        window = self._window
        counter = int.from_bytes(second[2:], "little")
        if (
            counter <= window.highest
            or first_halves.tobytes() != expected
            or second_halves.tobytes() != second * others
            or counter >= MAX_COUNTER
        ):
            return None
        first_halves[WHOLE] = first_saved
        second_halves[WHOLE] = second_saved
        if to is not None:
            frame = to.octets[: len(frame)]
        try:
            decrypt(nonce, sealed, None, frame)
        except InvalidTag:
            first_halves[WHOLE] = memoryview(expected).cast("Q")
            second_halves[WHOLE] = memoryview(second * others).cast("Q")
            return None
        losses = self.losses
        if counter != window.highest + 1:
            window.accept(counter)
        window.highest = losses.highest = self.last_counter = counter  # as `accept` and `note` would set them
        losses.opened += 1
        losses.datagrams += others + 1
        if self._templates.latest is not template:
            self._templates.use(template)
        return frame

    def open_by_known_template(self, wire: ReceiveBuffer) -> tuple[memoryview, HeaderTemplate] | None:
        """Decrypt a GSO packet that matches a cached header template; return its frame and the template, or None."""
        template = self._templates.find(wire.count)
        if template is None or template.size != wire.size or not template.matches(wire.words):
            return None
        groups = template.groups
        counter = template.number
        last = groups - 1
        end = wire.length
        begin = last * template.step + template.places[last][0]
        length = last * template.stride + end - begin - TAG
        if wire.tail < HEADER_SIZE or end - begin < TAG or length <= VNET_HEADER or counter + groups > MAX_COUNTER:
            return None
        try:
            if not self._open_slices(wire, template, end):
                return None
        except InvalidTag:
            template.restore(wire.words)
            return None
        self._window.accept_all(counter, groups)
        self.losses.note(counter + last, groups, wire.count)
        self.last_counter = counter + last
        self._templates.use(template)
        return self._out[:length], template

    def _open_slices(self, wire: ReceiveBuffer, template: HeaderTemplate, end: int) -> bool:
        """Decrypt the chunks of a GSO packet, starting with the last chunk.

        Returns False if a chunk is a replay. Raises InvalidTag.
        """
        octets = wire.octets
        out = self._out
        is_fresh = self._window.is_fresh
        if not all(is_fresh(template.number + group) for group in range(template.groups)):
            return False
        decrypt = self.decrypt_of(template.kind)
        for group in range(template.groups - 1, -1, -1):
            start = group * template.step
            at = group * template.stride
            (before, places) = template.places[group]
            restore_covered(wire.words, places)
            begin = start + before
            nonce = start + 4
            decrypt(octets[nonce : nonce + 12], octets[begin:end], None, out[at : at + end - begin - TAG])
            end = start
        return True

    def store_fragment(self, wire: ReceiveBuffer) -> FragmentBuffer | None:
        """Store the received part of a GSO packet for reassembly, if its headers match the cached ones.

        Returns the fragment buffer with all datagrams of the group so far; None without a match.
        """
        template = self._templates.find(wire.octets[5])
        piece = template.find_fragment(wire) if template is not None else None
        return self.reassembler.add_fragment(piece, wire) if piece is not None else None

    def open_control_frame(self, wire: ReceiveBuffer, length: int) -> bytes | None:
        """Decrypt a control frame in a single datagram. If it is rejected, count the drop and return None."""
        try:
            return bytes(self._open_single(wire.octets, 0, length))
        except InvalidTag:
            self.drops[VpnDrop.UNSEAL] += 1
        except Refused as refused:
            self.drops[refused.drop] += 1
        return None

    def open_reassembled(self, fragments: FragmentBuffer, to: Buffer) -> memoryview | None:
        """Decrypt a reassembled one-chunk GSO packet into `to`. If it is rejected, count a drop and return None."""
        octets = fragments.buffer.octets
        members = fragments.members
        counter = fragments.counter
        begin = HEADER_SIZE * members
        end = fragments.length
        restore_covered(fragments.buffer.words, overlay(0, fragments.size, members))
        frame = to.octets[: max(0, end - begin - TAG)]
        if len(frame) <= VNET_HEADER:
            self.drops[VpnDrop.MALFORMED] += 1
            return None
        try:
            self.decrypt_of(octets[4])(octets[_NONCE], octets[begin:end], None, frame)
        except InvalidTag:
            self.drops[VpnDrop.UNSEAL] += 1
            return None
        if not self._window.accept(counter):  # another copy was opened meanwhile
            self.drops[self.reassembler.drop_for_duplicate(counter)] += 1
            return None
        self.losses.note(counter, 1, members)
        self.last_counter = counter
        return frame

    def _open_single(self, octets: memoryview, start: int, end: int) -> memoryview:
        """Decrypt the single datagram from byte `start` to `end` of the receive buffer, and return its plaintext.

        The plaintext has the same offset in `buffers.opened`. Raises InvalidTag, Refused.
        """
        begin = start + HEADER_SIZE
        kind, group, low, high = _SINGLE_FIELDS.unpack_from(octets, start)
        counter = (high << 16 | low) + group
        if end - begin < TAG:
            raise Refused(VpnDrop.TRUNCATED)
        if counter >= MAX_COUNTER or not self._window.is_fresh(counter):
            raise Refused(VpnDrop.REPLAYED)
        plain = self._out[begin : end - TAG]
        self.decrypt_of(kind)(octets[start + 4 : begin], octets[begin:end], None, plain)
        self._window.accept(counter)
        self.losses.note(counter, 1, 1)
        self.last_counter = counter
        return plain

    def decrypt_of(self, kind: int) -> Decrypt:
        """Return the decryption function for the cipher that the header field `kind` selects."""
        return (self._chacha if kind & CHACHA else self._aes).decrypt_into

    def open_by_bundle_template(self, wire: ReceiveBuffer, template: BundleTemplate) -> bool:
        """Decrypt a datagram of several small packets, using a cached layout. Return False if it is rejected."""
        window = self._window
        counter = _SECOND_HALF.unpack_from(wire.octets)[0] >> 16
        is_next = counter == window.highest + 1
        if counter >= MAX_COUNTER or not (is_next or window.is_fresh(counter)):
            self.drops[VpnDrop.REPLAYED] += 1
            return False
        try:
            template.decrypt(*template.arguments)
        except InvalidTag:
            self.drops[VpnDrop.UNSEAL] += 1
            return False
        self.last_counter = counter
        losses = self.losses
        if not is_next:
            window.accept(counter)
            losses.note(counter, 1, 1)
            return True
        window.highest = losses.highest = counter  # as in open_by_template
        losses.opened += 1
        losses.datagrams += 1
        return True

    def open_packets(self, wire: ReceiveBuffer, span: Span) -> list[memoryview]:
        """Decrypt datagrams that each hold complete packets (as checked by `count_single`), and return their frames."""
        frames: list[memoryview] = []
        for place in range(span.first, span.end):
            start = place * wire.size
            end = start + (wire.size if place < span.end - 1 else span.tail)
            try:
                unbundle(self._open_single(wire.octets, start, end), frames)
            except InvalidTag:
                self.drops[VpnDrop.UNSEAL] += 1
            except Refused as refused:
                self.drops[refused.drop] += 1
        return frames

    def _open(self, run: GroupRun, frames: list[memoryview]) -> None:
        """Decrypt consecutive encrypted chunks, and append the decrypted frames to `frames`.

        Raises Refused. Frames that were appended before the error stay valid.
        """
        kind = run.head.kind & KIND
        out = self._out
        last_size = run.last_ciphertext_size
        if last_size < TAG:
            raise Refused(VpnDrop.TRUNCATED)
        if run.counter + run.groups > MAX_COUNTER:
            raise Refused(VpnDrop.REPLAYED)
        if kind == SUPER:
            self._open_super(run, last_size - TAG, frames)
            return
        self._open_group(run, 0, 0)
        self._accept(run, 0, 1)
        if kind == PACKETS:
            unbundle(out[: last_size - TAG], frames)
        elif kind == REPORT:
            self.report = read_report(out[: last_size - TAG])
        elif kind == CONTROL:
            self.control_frames.append(bytes(out[: last_size - TAG]))
        else:
            raise Refused(VpnDrop.MALFORMED)

    def _open_super(self, run: GroupRun, last_size: int, frames: list[memoryview]) -> None:
        """Decrypt a GSO packet, starting with its last chunk, and append it to `frames`. Raises Refused (malformed)."""
        stride = run.head.stride
        plain = run.ciphertext_size - TAG
        end = run.groups
        has_gaps = end > 1 and stride > plain  # a gap would expose old plaintext of another peer
        if has_gaps or (end - 1) * stride + run.ciphertext_size > 2 * MAX_GROUP:
            raise Refused(VpnDrop.MALFORMED)
        try:
            for i in range(end - 1, -1, -1):
                self._open_group(run, i, i * stride)
        except Refused:
            self._open_accepted(run, last_size, frames)
        else:
            frames.append(self._finish(run, (0, end), last_size))
            self._templates.learn(run)

    def _open_accepted(self, run: GroupRun, last_size: int, frames: list[memoryview]) -> None:
        """Decrypt the valid chunks of a damaged GSO packet. Consecutive valid chunks form a smaller GSO packet.

        A rejected group has overwritten the headers of the next group, so that one is decrypted again. Earlier groups
        will overwrite the start of the following frame, so that frame is copied. Raises Refused.
        """
        stride = run.head.stride
        plain = run.ciphertext_size - TAG
        end = run.groups
        for i in range(run.groups - 1, -1, -1):
            try:
                self._open_group(run, i, i * stride)
            except Refused as refused:
                self.drops[refused.drop] += 1
                if i + 1 < end:
                    self._decrypt(run, i + 1, (i + 1) * stride)
                    part = self._finish(run, (i + 1, end), last_size if end == run.groups else plain)
                    frames.append(memoryview(bytearray(part)))
                end = i
        if end:
            frames.append(self._finish(run, (0, end), last_size if end == run.groups else plain))

    def _finish(self, run: GroupRun, part: tuple[int, int], last_size: int) -> memoryview:
        """Mark a range of decrypted chunks as received, and return their plaintext as one frame.

        `part` is the range of chunk numbers; its end is exclusive.

        Corrects the headers if the groups are not a complete GSO packet. Raises Refused (malformed).
        """
        first, end = part
        self._accept(run, first, end)
        stride = run.head.stride
        frame = self._out[first * stride : (end - 1) * stride + last_size]
        if len(frame) <= VNET_HEADER:
            raise Refused(VpnDrop.MALFORMED)
        is_last = run.is_last and end == run.groups
        offset = (run.head.group + first) * stride
        if offset or not is_last:
            header = check_super(frame)
            if not is_last:  # the group has padding after its slice
                frame = frame[: header + (end - first) * stride]
            correct_headers(frame, offset, is_last=is_last)
        return frame

    def _open_group(self, run: GroupRun, i: int, at: int) -> None:
        """Decrypt chunk `i` into the output buffer at offset `at`. Raises Refused (replayed, unneeded, unseal)."""
        if not self._window.is_fresh(run.counter + i):
            raise Refused(self.reassembler.drop_for_duplicate(run.counter + i))
        self._decrypt(run, i, at)

    def _decrypt(self, run: GroupRun, i: int, at: int) -> None:
        """Decrypt chunk number `i` into the output buffer at offset `at`, without a replay check.

        Raises Refused (unseal); the caller must then discard the output.
        """
        sealed = run.sealed(i)
        nonce = run.nonce + i * run.nonce_step
        out = self._out[at : at + len(sealed) - TAG]
        try:
            self.decrypt_of(run.head.kind)(run.headers[nonce : nonce + 12], sealed, None, out)
        except InvalidTag:
            raise Refused(VpnDrop.UNSEAL) from None

    def _accept(self, run: GroupRun, first: int, end: int) -> None:
        """Mark the encrypted chunks from `first` to `end` (exclusive) as received, and count them."""
        counter = run.counter
        self.last_counter = counter + end - 1
        self._window.accept_all(counter + first, end - first)
        self.losses.note(counter + end - 1, end - first, run.datagrams * (end - first) // run.groups)
