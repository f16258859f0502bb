"""Splits a client's bytes into batches of consecutive frames for the same receiver, without copying. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from kairos_core import ProtocolError
from kairos_discovery_relay.drops import RelayDrop
from kairos_discovery_relay.frames import HEAD, MAX_DATA, Kind

_FROM_MEMBERS = frozenset({Kind.DATAGRAMS, Kind.PING, Kind.PONG})
_MEMBER = HEAD.size - 8
"""The offset of the member ID in a frame header."""


class Run(NamedTuple):
    """A batch of consecutive relay frames with the same type and receiver. The relay forwards a batch in one write."""

    kind: int
    member: bytes
    data: memoryview
    frames: int


def runs(data: memoryview, sender: bytes) -> Iterator[Run]:
    """Yield batches of complete frames, after replacing the receiver's ID in each frame with the sender's ID.

    `data` is modified in place.

    An incomplete frame at the end is left unchanged. For an invalid frame, raises ProtocolError (relay_malformed) after
    yielding the runs before it.
    """
    begin = at = frames = 0
    last: tuple[int, bytes] = (0, b"")
    while len(data) - at >= HEAD.size:
        kind, _, size, length, member = HEAD.unpack_from(data, at)
        if (is_broken := _is_broken(kind, size, length)) or (kind, member) != last or kind != Kind.DATAGRAMS:
            if frames:
                yield Run(*last, data[begin:at], frames)
            if is_broken:
                raise ProtocolError(RelayDrop.MALFORMED, "frame")
            begin = at
            frames = 0
            last = (kind, member)
        end = at + HEAD.size + length
        if len(data) < end:
            break
        data[at + _MEMBER : at + HEAD.size] = sender
        at = end
        frames = frames + 1
    if frames:
        yield Run(*last, data[begin:at], frames)


def _is_broken(kind: int, size: int, length: int) -> bool:
    return kind not in _FROM_MEMBERS or length > MAX_DATA or (kind == Kind.DATAGRAMS and not size)
