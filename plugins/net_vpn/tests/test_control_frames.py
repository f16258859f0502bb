"""Encoding and decoding of retransmit requests."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.control_frames import RetransmitRequest, decode_retransmit, encode_retransmit
from kairos_net_vpn.records.drops import Refused, VpnDrop


@given(
    st.lists(
        st.builds(RetransmitRequest, st.integers(0, (1 << 48) - 1), st.integers(0, 255), st.binary(max_size=64)),
        max_size=control_frames.MAX_REQUESTS,
    )
)
def test_retransmit_requests_round_trip(wanted: list[RetransmitRequest]) -> None:
    assert decode_retransmit(encode_retransmit(wanted)) == wanted


@given(st.binary(max_size=300))
def test_arbitrary_bytes_decode_as_retransmit_requests_or_are_rejected(rest: bytes) -> None:
    try:
        wanted = decode_retransmit(bytes([control_frames.RETRANSMIT]) + rest)
    except Refused as refused:
        assert refused.drop is VpnDrop.MALFORMED
    else:
        assert encode_retransmit(wanted)[1:] == rest
        assert len(wanted) <= control_frames.MAX_REQUESTS
