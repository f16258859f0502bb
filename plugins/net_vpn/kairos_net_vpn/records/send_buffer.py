"""The buffer into which a GSO packet is encrypted, and from which it is sent. No I/O.

Reusing its memoryviews, and skipping the replay window for an expected counter (`opening.py`), gains 7 %.
"""

from __future__ import annotations

from typing import NamedTuple

from kairos_net_vpn.records.datagrams import HEADER_SIZE, Buffer
from kairos_net_vpn.records.fragment_buffer import GROUP_BUFFER_SIZE, MAX_GROUP
from kairos_net_vpn.records.layout import GroupLayout


class SendViews(NamedTuple):
    """The memoryviews of the send buffer that are used to encrypt a single-chunk GSO packet.

    See `GroupLayout` and `Overlay` for their positions.
    """

    header: memoryview
    nonce: memoryview
    ciphertext: memoryview
    wire: memoryview
    first_halves: memoryview
    second_halves: memoryview
    first_saved: memoryview
    second_saved: memoryview


class SendBuffer(Buffer):
    """The buffer into which a single-chunk GSO packet is encrypted for sending.

    The buffer caches its memoryviews, because the layout rarely changes.

    A copy of a record with several groups fits too, unless its UDP packets fill less than half of each datagram.
    """

    __slots__ = ("group", "views")

    def __init__(self) -> None:
        super().__init__(GROUP_BUFFER_SIZE + MAX_GROUP)
        self.group: GroupLayout | None = None
        """The layout of the last record."""
        self.views: SendViews | None = None
        """The views of the last record."""

    def find_views(self, group: GroupLayout) -> SendViews:
        """Return the memory views into this buffer for the given layout, and cache them."""
        octets = self.octets
        words = self.words
        places = group.overlay
        self.group = group
        self.views = views = SendViews(
            octets[:HEADER_SIZE],
            octets[4:HEADER_SIZE],
            octets[group.ciphertext],
            octets[: group.ciphertext.stop],
            words[places.first_halves],
            words[places.second_halves],
            words[places.first_saved],
            words[places.second_saved],
        )
        return views
