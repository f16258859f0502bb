"""Describes how a GSO packet is split into encrypted datagrams. No I/O.

A layout contains all header fields except the nonce counter.

Most GSO packets of a stream have one size, and so one layout; `peers/flow_cache.py` caches it. The receiver caches a
`HeaderTemplate` instead.
"""

from __future__ import annotations

from typing import NamedTuple

from kairos_net_vpn.records.datagrams import Overlay


class GroupSizes(NamedTuple):
    """The sizes of the chunks (called groups) into which a GSO packet is split for encryption.

    `members` is the number of datagrams in a group, `header` the bytes of the GSO packet's headers, `stride` the
    bytes of payload in a group, `plain` the bytes of its plaintext.
    """

    members: int
    header: int
    stride: int
    plain: int


class GroupLayout(NamedTuple):
    """The layout of a single-chunk GSO packet in the send buffer: offsets, and the first 8 bytes of each header.

    `first_half` belongs to the first header, `first_halves` to the others. The record ends with the ciphertext.
    """

    first_half: bytes
    first_halves: memoryview
    ciphertext: slice
    overlay: Overlay


class RecordLayout(NamedTuple):
    """Describes how GSO packets of one length are split into encrypted datagrams of `size` bytes.

    `first_halves` are the first halves of all headers. The second half of each is `stride` (2 bytes) and the number.
    `single_group` is set for a record of one group only.
    """

    sizes: GroupSizes
    groups: int
    datagrams: int
    size: int
    stride: int
    first_halves: memoryview
    single_group: GroupLayout | None
