"""Frames messages in a byte stream: each message is prefixed with its length (32 bits, big endian). No I/O.

The length is checked before the message is buffered, so a peer can make us hold at most one message and one read.
"""

from __future__ import annotations

import struct

from kairos_core import MAX_MESSAGE, Drop, ProtocolError

_LENGTH = struct.Struct("!I")


def encode_frame(message: bytes) -> bytes:
    """Prefix a message with its length. Raises ValueError if it is larger than `MAX_MESSAGE`."""
    if len(message) > MAX_MESSAGE:
        raise ValueError(f"a message of {len(message)} bytes is over the limit of {MAX_MESSAGE}; send it in parts")
    return _LENGTH.pack(len(message)) + message


class FrameDecoder:
    """Splits received bytes into complete messages."""

    def __init__(self, limit: int = MAX_MESSAGE) -> None:
        self.limit = limit
        """Maximum message size in bytes; low until the peer's greeting has arrived."""
        self._buffer = bytearray()

    def receive_data(self, data: bytes) -> None:
        """Append received bytes to the buffer. Before appending more, call `next_message` until it returns None."""
        self._buffer += data

    def next_message(self) -> bytes | None:
        """Return the next complete message, or None if more bytes are needed.

        Raises ProtocolError (oversized) for a length over the limit; the stream is then unusable.
        """
        if len(self._buffer) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._buffer)
        if length > self.limit:
            raise ProtocolError(Drop.OVERSIZED, f"received a message of {length} bytes, but the limit is {self.limit}")
        end = _LENGTH.size + length
        if len(self._buffer) < end:
            return None
        message = bytes(memoryview(self._buffer)[_LENGTH.size : end])
        del self._buffer[:end]
        return message

    @property
    def is_inside_message(self) -> bool:
        """Whether an incomplete message is buffered."""
        return bool(self._buffer)
