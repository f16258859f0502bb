"""The wire format of port forwarding. Several TCP connections share one stream; each connection is called a channel.

After the HELLOs the caller sends DIAL, and the target answers DIAL or a RESET.
Every further message is a frame, `kind u8 | channel u32 | body`:

    1 OPEN    port u32     caller only: connect to this port of your VPN address
    2 CREDIT  bytes u32    you may send this many more bytes; the target's first one says that it has connected
    3 DATA    bytes        never more than the credit
    4 END     0 u32        no more DATA in this direction: TCP's FIN
    5 RESET   reason u32   the channel is over in both directions: TCP's RST

Credit keeps a slow reader from holding up the other channels, as in SSH (RFC 4254, section 5.2).

For a Service, the caller opens the peer service `forward-service` of a master, and sends `svc/NAME.NAMESPACE:PORT`. The
master answers as above, or with REFUSAL and a reason as text. It ignores the port of an OPEN.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

from kairos_core import Drop, ProtocolError

DIAL = b"\x91\x06"  # the MessagePack array [6]
REFUSAL = b"\x00"
HEADER = struct.Struct("!BI")
_CONTROL = struct.Struct("!BII")

EXPOSED = "exposed"
"""The topic in which `kairos expose` announces that it accepts forwards, although it has no VPN address."""

MIN_WINDOW = 64 << 10
"""The smallest credit of a channel, in bytes."""

MAX_WINDOW = 4 << 20
"""The largest credit of a channel, in bytes. A channel transfers at most this much per round trip."""

SHARED_WINDOW = 16 << 20
"""Bytes of credit that all channels of a process share. A higher value lets stalled readers hold more memory."""


class FrameKind(IntEnum):
    """The type of a port forwarding frame, stored in the frame's first byte."""

    OPEN = 1
    CREDIT = 2
    DATA = 3
    END = 4
    RESET = 5


class Reason(IntEnum):
    """The reason why a forwarded connection was reset. An unknown reason code is treated as BROKEN."""

    BROKEN = 0
    REFUSED = 1
    UNREACHABLE = 2
    NO_VPN = 3
    BUSY = 4
    NOT_ADMITTED = 5
    DISABLED = 6
    PORT_NOT_ALLOWED = 7
    NO_TARGET = 8


class Frame(NamedTuple):
    """A decoded frame. A DATA frame has a payload (a view of the message, not a copy); other frames have a number."""

    kind: FrameKind
    channel: int
    number: int = 0
    payload: memoryview = memoryview(b"")


def encode_control(kind: FrameKind, channel: int, number: int = 0) -> bytes:
    """Encode a control frame, which is any frame except DATA."""
    return _CONTROL.pack(kind, channel, number)


def decode_frame(message: bytes) -> Frame:
    """Decode a frame without copying its payload. Raises ProtocolError (truncated, unknown_kind, malformed)."""
    if len(message) <= HEADER.size:
        raise ProtocolError(Drop.TRUNCATED, "frame")
    kind, channel = HEADER.unpack_from(message)
    if kind == FrameKind.DATA:
        return Frame(FrameKind.DATA, channel, payload=memoryview(message)[HEADER.size :])
    if not FrameKind.OPEN <= kind <= FrameKind.RESET:
        raise ProtocolError(Drop.UNKNOWN_KIND, f"frame {kind}")
    if len(message) != _CONTROL.size:
        raise ProtocolError(Drop.MALFORMED, "frame")
    *_, number = _CONTROL.unpack(message)
    if kind == FrameKind.OPEN and not 0 < number < 65536:
        raise ProtocolError(Drop.MALFORMED, "port")
    return Frame(FrameKind(kind), channel, number)


def window_among(channels: int) -> int:
    """Return the flow-control window of each channel, in bytes, for the given number of open channels."""
    return max(MIN_WINDOW, min(MAX_WINDOW, SHARED_WINDOW // max(channels, 1)))
