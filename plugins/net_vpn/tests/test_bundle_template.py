"""A datagram that matches a bundle template contains the same frames that a full parse would find."""

from __future__ import annotations

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records.bundle import unbundle
from kairos_net_vpn.records.bundle_template import MAX_FRAMES, prepare, with_frames
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG
from kairos_net_vpn.records.drops import Refused

DECRYPT = AESGCM(bytes(32)).decrypt_into
FRAME = bytes(10) + b"\x45\0\0\x28\0\1\x40\0\x40\6\0\0" + bytes([10, 1, 0, 1, 10, 1, 0, 2]) + bytes(20)


def datagram(*frames: bytes, behind: bytes = b"") -> memoryview:
    plain = b"".join(len(frame).to_bytes(2, "little") + frame for frame in frames) + behind
    return memoryview(bytearray(HEADER_SIZE) + plain + bytearray(TAG))


def opened(octets: memoryview) -> memoryview:
    """Return a buffer with the plaintext of a datagram, as if that had been opened into it."""
    return memoryview(bytearray(octets[HEADER_SIZE:-TAG]) + bytearray(100))


def frames_of(octets: memoryview, to: memoryview) -> list[memoryview]:
    frames: list[memoryview] = []
    unbundle(to[: len(octets) - HEADER_SIZE - TAG], frames)
    return frames


def test_a_cached_datagram_layout_locates_the_nonce_ciphertext_and_frames() -> None:
    octets = datagram(FRAME, FRAME)
    octets[:HEADER_SIZE] = bytes(range(HEADER_SIZE))
    to = opened(octets)
    template = with_frames(prepare(octets, to, DECRYPT), frames_of(octets, to))
    assert template is not None
    nonce, sealed, _, _ = template.arguments
    assert nonce.tobytes() == bytes(range(4, HEADER_SIZE))
    assert sealed.tobytes() == octets[HEADER_SIZE:].tobytes()
    assert template.plain.tobytes() == octets[HEADER_SIZE:-TAG].tobytes()
    assert [frame.tobytes() for frame in template.frames] == [FRAME, FRAME]
    assert template.traits.unpack_from(template.plain) == template.admitted
    to[2 + 10 + 13] ^= 1  # another source
    assert template.traits.unpack_from(template.plain) != template.admitted


def test_no_datagram_layout_is_cached_for_frames_that_need_full_validation() -> None:
    super_packet, ipv6 = b"\1\1" + FRAME[2:], FRAME[:10] + b"\x60" + FRAME[11:]
    for octets in (
        datagram(super_packet),
        datagram(FRAME, ipv6),
        datagram(FRAME, FRAME[:29]),
        datagram(*[FRAME] * (MAX_FRAMES + 1)),
        datagram(FRAME, behind=bytes(2)),
        datagram(),
    ):
        to = opened(octets)
        assert with_frames(prepare(octets, to, DECRYPT), frames_of(octets, to)) is None


SIZES = st.lists(st.integers(0, 9), min_size=1, max_size=MAX_FRAMES)


@given(SIZES, SIZES, st.integers(0, 400), st.integers(0, 255), st.data())
def test_a_cached_layout_matches_only_datagrams_with_the_same_frame_offsets(
    sizes: list[int], others: list[int], at: int, value: int, data: st.DataObject
) -> None:
    frames = [FRAME + bytes(size) for size in sizes]
    octets = datagram(*frames)
    to = opened(octets)
    template = with_frames(prepare(octets, to, DECRYPT), frames_of(octets, to))
    assert template is not None
    other = datagram(*[FRAME + bytes(size) for size in data.draw(st.sampled_from((sizes, others)))])
    if len(other) != len(octets):
        return
    length = len(octets) - HEADER_SIZE - TAG
    to[:length] = other[HEADER_SIZE:-TAG]
    to[at % length] = value
    if template.traits.unpack_from(template.plain) != template.admitted:
        return
    try:
        found = frames_of(octets, to)
    except Refused:
        raise AssertionError("a matching datagram must be well formed") from None
    assert [frame.tobytes() for frame in found] == [frame.tobytes() for frame in template.frames]
    for frame in found:  # the fields that decide admission are unchanged
        assert frame[:14].tobytes() == FRAME[:14]
        assert frame[19] == FRAME[19]
        assert frame[22:30].tobytes() == FRAME[22:30]
