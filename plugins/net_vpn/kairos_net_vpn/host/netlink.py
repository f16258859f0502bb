"""Reads and writes the kernel's routing tables by rtnetlink. Written here since a library costs the agent 20 MB.

Sources: netlink(7), rtnetlink(7), linux/netlink.h.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator

HEADER, ATTRIBUTE = struct.Struct("=IHHII"), struct.Struct("=HH")
ERROR, DONE = 2, 3
REQUEST, ACK, REPLACE, EXCLUSIVE, CREATE = 0x001, 0x004, 0x100, 0x200, 0x400
_DUMP = 0x300


def dump(kind: int, body: bytes) -> Iterator[bytes]:
    """Yield the messages of a kernel table, without their netlink headers; `body` is the request's. Raises OSError."""
    request = HEADER.pack(HEADER.size + len(body), kind, REQUEST | _DUMP, 1, 0) + body
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as netlink:
        netlink.sendto(request, (0, 0))
        while True:
            answer = netlink.recv(1 << 16)
            while answer:
                length, kind, *_ = HEADER.unpack_from(answer)
                if kind in (DONE, ERROR):
                    return
                yield answer[HEADER.size : length]
                answer = answer[_aligned(length) :]


def request(kind: int, flags: int, body: bytes) -> int:
    """Ask the kernel for one change, and return its answer: 0, or an errno."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as channel:
        return send(channel, HEADER.pack(HEADER.size + len(body), kind, REQUEST | ACK | flags, 1, 0) + body)


def send(channel: socket.socket, message: bytes) -> int:
    """Send an rtnetlink message and return the kernel's answer: 0, or an errno."""
    channel.sendto(message, (0, 0))
    answer = channel.recv(4096)
    _, kind, *_ = HEADER.unpack_from(answer)
    (code,) = struct.unpack_from("=i", answer, HEADER.size)
    return -code if kind == ERROR else errno.EPROTO


def attribute(kind: int, value: bytes) -> bytes:
    """Return one attribute of a message, with its padding."""
    return ATTRIBUTE.pack(ATTRIBUTE.size + len(value), kind) + value.ljust(_aligned(len(value)), b"\0")


def attributes(message: bytes, at: int) -> dict[int, bytes]:
    """Return a message's attributes by their type; they begin after its first `at` bytes."""
    values: dict[int, bytes] = {}
    while at < len(message):
        length, kind = ATTRIBUTE.unpack_from(message, at)
        values[kind] = message[at + ATTRIBUTE.size : at + length]
        at += _aligned(length)
    return values


def _aligned(length: int) -> int:
    return (length + 3) & ~3
