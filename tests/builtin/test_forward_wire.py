"""The frames of forwarded connections."""

from __future__ import annotations

from hypothesis import given, seed
from hypothesis import strategies as st

from kairos_app.builtin.forward.wire import HEADER, FrameKind, decode_frame, encode_control, window_among
from kairos_core.errors import ProtocolError


@seed(1)
@given(st.integers(0, 7), st.binary(max_size=12) | st.binary(min_size=8, max_size=8))
def test_arbitrary_bytes_are_rejected_or_decode_to_a_valid_frame(kind: int, rest: bytes) -> None:
    message = bytes([kind]) + rest
    try:
        frame = decode_frame(message)
    except ProtocolError:
        return
    if frame.kind is FrameKind.DATA:
        assert HEADER.pack(frame.kind, frame.channel) + frame.payload == message
    else:
        assert encode_control(frame.kind, frame.channel, frame.number) == message


def test_buffers_for_512_stalled_connections_stay_under_100_mib() -> None:
    assert sum(window_among(count) for count in range(1, 513)) < 100 << 20
