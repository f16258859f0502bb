import contextlib
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_transport_tls.frames import FrameDecoder, encode_frame

from kairos_core import MAX_MESSAGE, ProtocolError


def decode_all(decoder: FrameDecoder, data: bytes) -> list[bytes]:
    decoder.receive_data(data)
    messages = []
    while (message := decoder.next_message()) is not None:
        messages.append(message)
    return messages


@given(st.lists(st.binary(max_size=300)), st.lists(st.integers(1, 50)))
def test_messages_are_decoded_correctly_wherever_the_byte_stream_is_split(messages, cuts):
    data = b"".join(map(encode_frame, messages))
    decoder, received, at = FrameDecoder(), [], 0
    for cut in cuts:
        received += decode_all(decoder, data[at : at + cut])
        at += cut
    received += decode_all(decoder, data[at:])
    assert received == messages
    assert not decoder.is_inside_message


@given(st.binary(max_size=2000))
def test_decoding_arbitrary_bytes_never_yields_an_oversized_message(data):
    decoder = FrameDecoder(limit=64)
    with contextlib.suppress(ProtocolError):
        messages = decode_all(decoder, data)
        assert all(len(message) <= 64 for message in messages)
        assert sum(4 + len(message) for message in messages) <= len(data)


def test_an_oversized_length_prefix_is_rejected_before_the_payload_arrives():
    decoder = FrameDecoder()
    decoder.receive_data(struct.pack("!I", MAX_MESSAGE + 1))
    with pytest.raises(ProtocolError, match="oversized"):
        decoder.next_message()


def test_encoding_an_oversized_message_raises_value_error():
    with pytest.raises(ValueError, match="send it in parts"):
        encode_frame(bytes(MAX_MESSAGE + 1))
    assert len(encode_frame(bytes(MAX_MESSAGE))) == MAX_MESSAGE + 4


def test_a_partial_message_is_buffered_until_it_is_complete():
    decoder = FrameDecoder()
    assert decode_all(decoder, b"\0\0\0\2a") == []
    assert decoder.is_inside_message
    assert decode_all(decoder, b"b") == [b"ab"]
