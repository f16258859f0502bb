"""Generates the traffic of the `udpmix` test, a mix of small flows. It runs on both test machines.

    python mixture.py serve ADDRESS SECONDS       prints {"received": datagrams, "by_size": {size: datagrams}}
    python mixture.py offer ADDRESS SECONDS       prints {"sent": datagrams, "transactions": number}

The load is deterministic: eight UDP flows, each from a port of its own, with payloads of SIZES, one datagram
of each in turn, as fast as the socket accepts them. Consecutive datagrams always differ in flow and size.
Four TCP connections each keep one 64-byte request in flight, with a 256-byte reply. `serve` counts the
datagrams for SECONDS from the first one, so those still queued afterwards are not counted.

A standalone script that needs only Python. Its overhead is the same for every VPN.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import struct
import sys
import time
from collections import Counter
from itertools import cycle

SIZES = (64, 320, 96, 512, 128, 448, 192, 256)
PORT = 5301
CONNECTIONS = 4
REQUEST = 64
ANSWER = 256
START_TIMEOUT = 10.0
"""Timeout in seconds for the first datagram."""
STRIDE = 64
"""Datagrams between two clock readings."""


def serve(address: str, seconds: float) -> None:
    """Count datagrams and answer requests."""
    listener = socket.create_server((address, PORT), backlog=CONNECTIONS)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        udp.bind((address, PORT))
        answering = os.fork()
        if not answering:
            answer(listener)
        try:
            counts = count(udp, seconds)
        finally:
            os.kill(answering, signal.SIGKILL)
            os.waitpid(answering, 0)
    print(json.dumps({"received": counts.total(), "by_size": counts}))


def count(udp: socket.socket, seconds: float) -> Counter[int]:
    """Count received datagrams by size, for `seconds` after the first one arrives."""
    counts: Counter[int] = Counter()
    # Not settimeout(), which costs a poll() before each receive.
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", int(START_TIMEOUT), 0))
    buffer = bytearray(2048)
    try:
        counts[udp.recv_into(buffer)] += 1
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 0, 100_000))
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            try:
                for _ in range(STRIDE):
                    counts[udp.recv_into(buffer)] += 1
            except BlockingIOError:
                continue
    except BlockingIOError:
        pass
    return counts


def answer(listener: socket.socket) -> None:
    """Answer the requests of all connections, until killed."""
    while True:
        connection, _ = listener.accept()
        if os.fork():
            connection.close()
            continue
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while exact(connection, REQUEST):
            connection.sendall(bytes(ANSWER))
        os._exit(0)


def offer(address: str, seconds: float) -> None:
    """Send the traffic of all flows for the given number of seconds."""
    told, tell = os.pipe()
    asking = [fork_asker(address, seconds, tell) for _ in range(CONNECTIONS)]
    sent = flood(address, seconds)
    transactions = sum(struct.unpack("Q", os.read(told, 8))[0] for _ in asking)
    for pid in asking:
        os.waitpid(pid, 0)
    print(json.dumps({"sent": sent, "transactions": transactions}))


def fork_asker(address: str, seconds: float, tell: int) -> int:
    """Fork a client process that keeps sending requests, and return its PID.

    The connection is opened before the fork. At the end, the client reports how many replies it got.
    """
    connection = connect(address)
    pid = os.fork()
    if not pid:
        done = 0
        end = time.monotonic() + seconds
        connection.settimeout(seconds)
        try:
            while time.monotonic() < end:
                connection.sendall(bytes(REQUEST))
                if not exact(connection, ANSWER):
                    break
                done += 1
        except OSError:
            pass
        os.write(tell, struct.pack("Q", done))
        os._exit(0)
    connection.close()
    return pid


def connect(address: str) -> socket.socket:
    """Connect to the server that `serve` runs, retrying while it starts."""
    end = time.monotonic() + START_TIMEOUT
    while True:
        try:
            connection = socket.create_connection((address, PORT), timeout=START_TIMEOUT)
            break
        except ConnectionRefusedError:
            if time.monotonic() > end:
                raise
            time.sleep(0.05)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def flood(address: str, seconds: float) -> int:
    """Send one datagram of each flow in turn, and return the number of datagrams that the kernel accepted."""
    flows = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in SIZES]
    for flow in flows:
        flow.connect((address, PORT))
    turns = cycle([(flow.send, bytes(size)) for flow, size in zip(flows, SIZES, strict=True)])
    sent = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for _ in range(STRIDE):
            send, payload = next(turns)
            try:
                send(payload)
                sent += 1
            except OSError:  # the device's queue is full, or an earlier one was refused
                continue
    return sent


def exact(connection: socket.socket, size: int) -> bool:
    """Receive exactly this many bytes. Return False if the other end closed the connection."""
    while size:
        received = len(connection.recv(size))
        if not received:
            return False
        size -= received
    return True


if __name__ == "__main__":
    {"serve": serve, "offer": offer}[sys.argv[1]](sys.argv[2], float(sys.argv[3]))
