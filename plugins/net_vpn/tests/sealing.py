"""A test helper that encrypts super-packets with the same buffers as the outbound path."""

from __future__ import annotations

from kairos_net_vpn.records.datagrams import Buffer
from kairos_net_vpn.records.layout import RecordLayout
from kairos_net_vpn.records.sealing import Sealer
from kairos_net_vpn.records.send_buffer import SendBuffer


class SendBuffers:
    """The buffers of the outbound path. A super-packet is read into `frame` and sealed into `record`."""

    def __init__(self) -> None:
        self.frame = memoryview(bytearray(1 << 18))
        self.record, self._slices = SendBuffer(), Buffer(1 << 18)

    def seal(self, sealer: Sealer, frame: bytes | bytearray, size: int, members: int) -> memoryview:
        """Return the datagrams of a super-packet, `size` bytes in each but the last; valid until the next call."""
        return self.seal_as(sealer, frame, sealer.layout(memoryview(bytearray(frame)), size, members))

    def seal_as(self, sealer: Sealer, frame: bytes | bytearray, layout: RecordLayout) -> memoryview:
        """Return the datagrams of a super-packet whose layout is known."""
        length = len(frame)
        self.frame[:length] = frame
        if layout.single_group is None:
            return sealer.seal_slices(self.frame, length, layout, self._slices)
        return sealer.seal_super(self.frame[:length], layout, layout.single_group, self.record)
