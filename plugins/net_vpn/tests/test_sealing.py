"""The record codec: sealed data is opened unchanged or not at all."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_vpn.records import vnet
from kairos_net_vpn.records.ciphers import derive_cipher
from kairos_net_vpn.records.datagrams import TAG, Buffer
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.headers import CHACHA, LAST, MAX_COUNTER
from kairos_net_vpn.records.reassembly import MAX_WAITING
from kairos_net_vpn.records.vnet import GSO_NONE

from plugins.net_vpn.tests.reference_packets import (
    INDEX,
    KEY,
    SPARE,
    Parsed,
    datagrams,
    opened,
    pair,
    seal,
    segments,
    super_packet,
)
from plugins.net_vpn.tests.sealing import SendBuffers

SHAPES = [(4, vnet.TCP), (6, vnet.TCP), (4, vnet.UDP), (6, vnet.UDP)]


@pytest.mark.parametrize("template", SHAPES)
@pytest.mark.parametrize("chacha", [False, True])
@pytest.mark.parametrize("members", [1, 2, 8, 16, 44, 64])
def test_a_gso_packet_arrives_unchanged_and_in_one_piece(template: tuple[int, int], chacha: bool, members: int) -> None:
    sealer, opener = pair(chacha=chacha)
    for length in (1401, 11570, 11571, 60000):
        frame = super_packet(*template, random.Random(length).randbytes(length), 1360)
        sent = seal(sealer, frame, members=members)
        assert {len(datagram) for datagram in sent[:-1]} <= {1472}
        assert opened(opener, sent, 1472) == [bytes(frame)]
    assert not opener.drops


def test_datagram_headers_match_the_documented_format() -> None:
    sealer, _ = pair(chacha=True)
    sealer.counter = 0x0102030405
    sent = seal(sealer, super_packet(4, vnet.TCP, bytes(12900), 1360), members=8)
    assert len(sent) == 9
    stride = 8 * 1456 - TAG - 62
    head = INDEX.to_bytes(4, "little") + bytes([1 | CHACHA, 8])
    tail = stride.to_bytes(2, "little") + b"\x05\x04\x03\x02\x01\x00"
    assert [datagram[:16] for datagram in sent[:8]] == [head + bytes([i, 0]) + tail for i in range(8)]
    assert sent[8][:16] == INDEX.to_bytes(4, "little") + bytes([1 | CHACHA | LAST, 1, 0, 1]) + tail
    assert len(sent[8]) == 16 + 62 + (12900 - stride) + TAG


def test_no_nonce_repeats_across_different_message_types() -> None:
    sealer, _ = pair()
    buffer, seen = Buffer(SPARE), set()
    for _ in range(20):
        sent = seal(sealer, super_packet(4, vnet.TCP, bytes(30000), 1360), members=2)
        sent += datagrams(sealer.seal_bundles([b"a", b"b", bytes(2000)], 1472, buffer))
        sent += [memoryview(bytes(sealer.seal_report(1, 2)))]
        heads = {datagram[4:16] for datagram in sent if datagram[6] == 0}
        assert not heads & seen
        assert len({(h[3] + int.from_bytes(h[6:12], "little")) for h in heads}) == len(heads)
        seen |= heads


def test_each_data_cipher_uses_a_key_different_from_the_session_key() -> None:
    nonce, plain = bytes(12), bytes(64)
    aes = derive_cipher(KEY, chacha=False).encrypt(nonce, plain, None)
    chacha = derive_cipher(KEY, chacha=True).encrypt(nonce, plain, None)
    assert AESGCM(KEY).encrypt(nonce, plain, None) != aes
    assert ChaCha20Poly1305(KEY).encrypt(nonce, plain, None) != chacha
    assert aes != chacha


@pytest.mark.parametrize("template", SHAPES)
def test_the_rest_of_a_gso_packet_arrives_when_one_datagram_is_lost(template: tuple[int, int]) -> None:
    frame = super_packet(*template, random.Random(1).randbytes(50000), 1360, flags=0x99)
    whole = segments(frame)
    for lost in range(35):
        sealer, opener = pair()
        sent = seal(sealer, frame)
        frames = opened(opener, sent[:lost] + sent[lost + 1 :], 1472)
        pieces = [piece for one in frames for piece in segments(one)]
        assert len(frames) in (1, 2)
        check_pieces(pieces, whole)
        assert sum(len(piece.payload) for piece in pieces) >= 50000 - 8 * 1456


@settings(max_examples=60, deadline=None)
@given(
    template=st.sampled_from(SHAPES),
    members=st.integers(1, 64),
    cuts=st.sets(st.integers(1, 34), max_size=6),
    again=st.sets(st.integers(0, 34), max_size=3),
)
def test_a_packet_split_across_receive_calls_arrives_completely(
    template: tuple[int, int], members: int, cuts: set[int], again: set[int]
) -> None:
    frame = super_packet(*template, random.Random(2).randbytes(50000), 1360)
    sealer, opener = pair()
    sent = seal(sealer, frame, members=members)
    pieces: list[Parsed] = []
    for start, end in itertools.pairwise((0, *sorted(cuts), len(sent))):
        twice = [sent[i] for i in sorted(again) if start <= i < end]  # the network duplicates some
        for received in (sent[start:end], *([one] for one in twice)):
            pieces += [piece for one in opened(opener, received, 1472) for piece in segments(one)]
    check_pieces(pieces, segments(frame))
    assert sum(len(piece.payload) for piece in pieces) == 50000


def check_pieces(pieces: list[Parsed], whole: list[Parsed]) -> None:
    """Check that the received data was sent: for TCP each byte at its offset, for UDP whole packets."""
    if whole[0].protocol == vnet.UDP:
        assert not Counter((p.payload, p.identification) for p in pieces) - Counter(
            (p.payload, p.identification) for p in whole
        )
        return
    stream, start = b"".join(p.payload for p in whole), whole[0].sequence
    for piece in pieces:
        at = (piece.sequence - start) & 0xFFFFFFFF
        assert piece.payload
        assert stream[at : at + len(piece.payload)] == piece.payload
        is_last = at + len(piece.payload) == len(stream)
        assert piece.flags & 0x09 == (whole[-1].flags & 0x09 if is_last else 0)
        assert piece.flags & 0x80 == (whole[0].flags & 0x80 if at == 0 else 0)


@settings(max_examples=60, deadline=None)
@given(
    data=st.data(),
    template=st.sampled_from(SHAPES),
    chacha=st.booleans(),
    length=st.integers(1, 60000),
    cut=st.tuples(st.integers(50, 1125), st.integers(1, 64), st.integers(100, 1400)),
)
def test_loss_reordering_and_duplication_never_corrupt_or_duplicate_data(
    data: Any, template: tuple[int, int], chacha: bool, length: int, cut: tuple[int, int, int]
) -> None:
    words, members, gso_size = cut
    size = 8 * words
    random_source = data.draw(st.randoms(use_true_random=False))
    frame = super_packet(*template, random_source.randbytes(length), gso_size)
    whole = segments(frame)
    if frame[1] == GSO_NONE:
        return
    sealer, opener = pair(chacha=chacha)
    try:
        sent = seal(sealer, frame, size, members)
    except Refused as refused:  # does not fit one batch
        assert refused.drop is VpnDrop.OVERSIZED
        return
    damage(sent, random_source)
    pieces = [piece for one in opened(opener, sent, size) for piece in segments(one)]
    check_pieces(pieces, whole)
    assert sum(len(piece.payload) for piece in pieces) <= length


def damage(sent: list[bytes], source: random.Random) -> None:
    """Lose some datagrams, send some twice, and let some overtake others."""
    for _ in range(source.randrange(4)):
        if len(sent) > 1:
            del sent[source.randrange(len(sent))]
    for _ in range(source.randrange(3)):
        sent.insert(source.randrange(len(sent) + 1), source.choice(sent))
    for _ in range(source.randrange(3)):
        sent.insert(source.randrange(len(sent)), sent.pop(source.randrange(len(sent))))


def test_a_gso_packet_is_reassembled_from_single_datagrams_in_any_order() -> None:
    sealer, opener = pair()
    frame = super_packet(4, vnet.TCP, random.Random(2).randbytes(60000), 1360)
    sent = seal(sealer, frame)
    random.Random(3).shuffle(sent)
    pieces = [piece for one in sent for f in opened(opener, [one], len(one)) for piece in segments(f)]
    check_pieces(pieces, segments(frame))
    assert sum(len(piece.payload) for piece in pieces) == 60000


def test_a_duplicated_packet_is_delivered_only_once() -> None:
    sealer, opener = pair()
    sent = seal(sealer, super_packet(4, vnet.TCP, bytes(60000), 1360))
    assert len(opened(opener, sent, 1472)) == 1
    assert opened(opener, sent, 1472) == []
    assert set(opener.drops) == {VpnDrop.REPLAYED}


@settings(max_examples=100, deadline=None)
@given(which=st.integers(0, 100), position=st.integers(0, 1471), mask=st.integers(1, 255))
def test_encrypted_data_with_a_modified_byte_is_never_delivered(which: int, position: int, mask: int) -> None:
    sealer, opener = pair()
    frame = super_packet(4, vnet.TCP, random.Random(4).randbytes(60000), 1360)
    sent = seal(sealer, frame)
    which %= len(sent)
    altered = bytearray(sent[which])
    position %= len(altered)
    altered[position] ^= mask
    sent[which] = bytes(altered)
    pieces = [piece for one in opened(opener, sent, 1472) for piece in segments(one)]
    check_pieces(pieces, segments(frame))
    if position >= 4:  # the first 4 bytes are the session index, which the opener does not check
        assert sum(len(piece.payload) for piece in pieces) < 60000


@settings(max_examples=300, deadline=None)
@given(
    fields=st.tuples(*[st.integers(0, 255)] * 4),
    stride=st.integers(0, 0xFFFF),
    number=st.integers(0, (1 << 48) - 1),
    body=st.binary(max_size=4000),
    size=st.integers(17, 200),
)
def test_garbage_datagrams_are_counted_as_drops_without_an_exception(
    fields: tuple[int, ...], stride: int, number: int, body: bytes, size: int
) -> None:
    _, opener = pair()
    head = INDEX.to_bytes(4, "little") + bytes(fields) + stride.to_bytes(2, "little") + number.to_bytes(6, "little")
    wire = b"".join(head + body[at : at + size - 16] for at in range(0, max(1, len(body)), size - 16))
    assert opened(opener, [wire[at : at + size] for at in range(0, len(wire), size)], size) == []


@settings(max_examples=100, deadline=None)
@given(kind=st.integers(0, 3), plain=st.binary(max_size=3000), chacha=st.booleans())
def test_correctly_encrypted_garbage_never_raises_an_exception(kind: int, plain: bytes, chacha: bool) -> None:
    sealer, opener = pair(chacha=chacha)
    sent = datagrams(sealer._seal_group((kind, 0), plain, 1472, (Buffer(SPARE), 0)))
    for frame in opened(opener, sent, 1472):
        assert opener.losses.opened == 1
        assert len(frame) > 10


def test_a_datagram_with_the_maximum_nonce_counter_is_rejected() -> None:
    sealer, opener = pair()
    sealer.counter = MAX_COUNTER
    assert opened(opener, datagrams(sealer.seal_bundles([b"\x0b\0" + bytes(11)], 1472, Buffer(SPARE))), 1472) == []
    assert opener.drops == {VpnDrop.REPLAYED: 1}


def test_the_number_of_unfinished_reassemblies_is_limited() -> None:
    sealer, opener = pair()
    for _ in range(100):
        opened(opener, seal(sealer, super_packet(4, vnet.TCP, bytes(9000), 1360))[:1], 1472)
    assert len(opener.waiting) == MAX_WAITING
    assert opener.drops == {VpnDrop.INCOMPLETE: 100 - MAX_WAITING}


def test_an_oversized_fragment_is_not_stored_for_reassembly() -> None:
    _, opener = pair()
    for number in range(10):
        head = INDEX.to_bytes(4, "little") + bytes((1, 64, 0, 0)) + bytes(2) + number.to_bytes(6, "little")
        assert opened(opener, [head + bytes(2000)], 2016) == []  # 64 of these are more than any group has
    assert not opener.waiting
    assert opener.drops == {VpnDrop.MALFORMED: 10}


def test_padding_does_not_leak_data_from_an_earlier_packet() -> None:
    """With UDP, a group has free space after its last whole packet. Old buffer content must not be sent in it."""
    sealer, _ = pair()
    buffers = SendBuffers()
    buffers.frame[:] = b"S" * len(buffers.frame)
    wire = buffers.seal(sealer, super_packet(4, vnet.UDP, bytes(1400 * 3), 1400), 1472, 2)
    first = bytearray(wire[: 2 * 1472])
    first[1472 : 1472 + 16] = first[16:32]
    plain = derive_cipher(KEY, chacha=False).decrypt(bytes(first[4:16]), bytes(first[32:]), None)
    assert len(wire) > len(first)
    assert len(plain) == 2 * 1456 - TAG
    assert b"S" not in plain


def test_a_loss_report_round_trips() -> None:
    sealer, opener = pair()
    assert opened(opener, [sealer.seal_report(3, 1000)], 1472) == []
    assert opener.report == (3, 1000)


@pytest.mark.parametrize("broken", [lambda f: f[:20], lambda f: f[:45], lambda f: bytes(f[:6]) + b"\xff\xff" + f[8:]])
def test_a_malformed_gso_packet_from_the_local_kernel_is_rejected(broken: Callable[[bytes], bytes]) -> None:
    sealer, _ = pair()
    frame = bytearray(broken(bytes(super_packet(4, vnet.TCP, bytes(3000), 1360))))
    with pytest.raises(Refused):
        seal(sealer, frame)
