"""Generates the soak test's steady load on the two machines, and records its interruptions.

    python pulse.py serve ADDRESS                         prints {"tcp": [[unix time, seconds], ...], "bytes": number}
    python pulse.py beat ADDRESS SECONDS MBITS            prints {"udp": [[unix time, seconds], ...], "broken": reason}

Every BEAT seconds, `beat` sends a datagram that `serve` echoes, and enough TCP data to reach MBITS.
A silence is the time between two echoes, or between two arrivals of the stream, longer than NOTED. With one percent
of loss each way, 50 datagrams are never lost in a row, so a silence of a second means that the path failed.

A standalone script that needs only Python.
"""

from __future__ import annotations

import json
import select
import socket
import sys
import time

PORT = 5302
BEAT = 0.02
NOTED = 0.3
CONNECT_TIMEOUT = 20.0


class Silences:
    """Records gaps in the traffic."""

    def __init__(self) -> None:
        self.found: list[tuple[float, float]] = []
        self._last = time.monotonic()

    def end(self) -> None:
        """End the current gap in the traffic, and record the gap if it was long.

        Call this method when traffic arrives, and when the measurement ends.
        """
        now = time.monotonic()
        if now - self._last > NOTED:
            self.found.append((round(time.time() - (now - self._last), 3), round(now - self._last, 3)))
        self._last = now


def serve(address: str) -> None:
    """Echo datagrams and receive a stream until it closes."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp, socket.create_server((address, PORT)) as listener:
        udp.bind((address, PORT))
        listener.settimeout(CONNECT_TIMEOUT)
        stream, _ = listener.accept()
        received = 0
        silences = Silences()
        buffer = bytearray(1 << 18)
        while True:
            ready, _, _ = select.select((udp, stream), (), ())
            if udp in ready:
                datagram, source = udp.recvfrom(2048)
                send(udp, datagram, source)
            if stream in ready:
                size = take(stream, buffer)
                if not size:
                    break
                silences.end()
                received += size
    print(json.dumps({"tcp": silences.found, "bytes": received}))


def take(stream: socket.socket, buffer: bytearray) -> int:
    """Receive some bytes of the TCP stream. Return 0 if the stream was closed or reset."""
    try:
        return stream.recv_into(buffer)
    except OSError:
        return 0


def beat(address: str, seconds: float, mbits: float) -> None:
    """Send datagrams and a TCP stream for the given seconds, and receive the echoed datagrams."""
    chunk = bytes(int(mbits * 1e6 / 8 * BEAT))
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.setblocking(False)
    stream = connect(address)
    broken = ""
    silences = Silences()
    end = time.monotonic() + seconds
    due = time.monotonic()
    while due < end and not broken:
        send(udp, b"beat", (address, PORT))
        broken = push(stream, chunk)
        due += BEAT
        while (left := due - time.monotonic()) > 0:
            if select.select((udp,), (), (), left)[0]:
                listen(udp, silences)
    silences.end()
    print(json.dumps({"udp": silences.found, "broken": broken}))


def connect(address: str) -> socket.socket:
    """Connect to the server that `serve` runs, retrying while it starts."""
    end = time.monotonic() + CONNECT_TIMEOUT
    while True:
        try:
            stream = socket.create_connection((address, PORT), timeout=CONNECT_TIMEOUT)
        except ConnectionRefusedError:
            if time.monotonic() > end:
                raise
            time.sleep(0.05)
        else:
            stream.setblocking(False)
            return stream


def send(udp: socket.socket, datagram: bytes, target: tuple[str, int]) -> None:
    """Send a datagram. If the kernel refuses it, it counts as lost."""
    try:
        udp.sendto(datagram, target)
    except OSError:
        return


def push(stream: socket.socket, chunk: bytes) -> str:
    """Send as much of a chunk as the stream accepts. Return the error if the stream is broken."""
    try:
        stream.send(chunk)
    except BlockingIOError:  # the buffer is full; the receiver records the gap
        pass
    except OSError as error:
        return str(error)
    return ""


def listen(udp: socket.socket, silences: Silences) -> None:
    """Receive one echoed datagram."""
    try:
        udp.recv(2048)
    except OSError:  # the peer's machine refused a datagram
        return
    silences.end()


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2])
    else:
        beat(sys.argv[2], float(sys.argv[3]), float(sys.argv[4]))
