"""Fakes of the TUN device and the underlay, for tests of what the outbound path sends for given frames."""

from __future__ import annotations

from typing import Any


class Tun:
    """A TUN device with virtio headers. `frames` wait to be read; `written` has the frames that were written."""

    def __init__(self) -> None:
        self.frames, self.written = list[bytes](), list[bytes]()

    def read(self, into: memoryview) -> int | None:
        if not self.frames:
            return None
        frame = self.frames.pop(0)
        into[: len(frame)] = frame
        return len(frame)

    def write(self, frame: memoryview) -> None:
        self.written.append(bytes(frame))


class Cable:
    """A fake underlay that records each send in `sent`: the bytes, the datagram size, the destination.

    `coming` is the receive queue: the bytes, the datagram size, the source.
    """

    def __init__(self) -> None:
        self.sent: list[tuple[bytes, int, Any]] = []
        self.coming: list[tuple[bytes, int, Any]] = []

    def receive(self, buffers: list[memoryview]) -> tuple[int, int, Any] | None:
        if not self.coming:
            return None
        wire, size, source = self.coming.pop(0)
        buffers[0][: len(wire)] = wire
        return len(wire), size, source

    def send_record(self, wire: memoryview, size: int, endpoint: Any) -> int:
        self.sent.append((bytes(wire), size, endpoint))
        return len(wire)

    def send_datagrams(self, datagrams: list[memoryview], endpoint: Any) -> int:
        self.sent.append((b"".join(datagrams), len(datagrams[0]), endpoint))
        return sum(map(len, datagrams))

    def send(self, datagram: bytes | memoryview, endpoint: Any) -> None:
        self.sent.append((bytes(datagram), len(datagram), endpoint))
