"""Caches the layout of a datagram of small packets, so that later ones with this layout need no parsing. No I/O.

TCP acknowledgements arrive constantly, and have the same lengths and headers except for the TCP fields. A template
caches the memory views of such a datagram and its frames, in the receive buffer and in the plaintext buffer. One
comparison then replaces the admission check of each frame.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from kairos_net_vpn.records.ciphers import Decrypt
from kairos_net_vpn.records.datagrams import HEADER_SIZE, TAG
from kairos_net_vpn.records.vnet import GSO_NONE, PLAIN_IPV4, VNET_HEADER

MAX_FRAMES = 4
"""Maximum frames in a bundle template. Raising it caches templates that rarely match twice."""
_ENTRY_FIELDS = "H14s5xB2x8s"
"""The fields of a bundle entry that decide whether its IPv4 frame is admitted: entry length, virtio header, the first
bytes of the IP header with the length, protocol, both addresses."""
_MIN_FRAME = struct.calcsize("<" + _ENTRY_FIELDS) - 2


class BundleTemplate(NamedTuple):
    """The cached arguments for decrypting a datagram of small packets.

    `decrypt(*arguments)` writes the plaintext to `plain`.

    If the header fields `traits` then equal `admitted`, the datagram contains `frames` and needs no admission check.
    """

    plain: memoryview
    decrypt: Decrypt
    arguments: tuple[memoryview, memoryview, None, memoryview]
    traits: struct.Struct
    admitted: tuple[bytes | int, ...]
    frames: tuple[memoryview, ...]


_NO_FIELDS = struct.Struct("")


def prepare(datagram: memoryview, to: memoryview, decrypt: Decrypt) -> BundleTemplate:
    """Return a template for decrypting a datagram into the buffer `to`. `with_frames` adds the frame positions."""
    plain = to[: len(datagram) - HEADER_SIZE - TAG]
    arguments = datagram[4:HEADER_SIZE], datagram[HEADER_SIZE:], None, plain
    return BundleTemplate(plain, decrypt, arguments, _NO_FIELDS, (), ())


def with_frames(template: BundleTemplate, frames: Sequence[memoryview]) -> BundleTemplate | None:
    """Add a datagram's frames to its cached layout. All frames must have passed validation without changes.

    Returns None if their admission depended on fields outside `traits`, or the datagram contains more than these
    frames.
    """
    if not 0 < len(frames) <= MAX_FRAMES or not all(map(_is_simple, frames)):
        return None
    traits = _traits_of(tuple(map(len, frames)))
    if traits.size != len(template.plain):
        return None
    return template._replace(traits=traits, admitted=traits.unpack_from(template.plain), frames=tuple(frames))


def _is_simple(frame: memoryview) -> bool:
    return len(frame) >= _MIN_FRAME and frame[1] == GSO_NONE and frame[VNET_HEADER] == PLAIN_IPV4


@lru_cache(maxsize=64)
def _traits_of(sizes: tuple[int, ...]) -> struct.Struct:
    return struct.Struct("<" + "".join(f"{_ENTRY_FIELDS}{size - _MIN_FRAME}x" for size in sizes))
