"""Sends requests to the kernel's routing subsystem, and reads its tables (rtnetlink(7)).

pyroute2 encodes and decodes the messages, and is imported on first use. Its `IPRoute` is not used: it runs its own
event loop, which fails inside the agent's.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from typing import Any

from kairos_core.host.netlink_events import forget_reads, until_changed
from kairos_core.host.partial_import import import_parts
from kairos_core.system.addresses import netlink_socket

# RTM_NEW*: the types of messages.
LINK = 16
ADDRESS = 20
ROUTE = 24
NEIGHBOR = 28
RULE = 32

_MESSAGES = {LINK: "ifinfmsg", ADDRESS: "ifaddrmsg", ROUTE: "rtmsg", NEIGHBOR: "ndmsg", RULE: "fibmsg"}

# Each operation is an offset from RTM_NEW*, and the NLM_F_* flags.
ADD = (0, 0x605)
REPLACE = (0, 0x505)
CHANGE = (0, 0x005)
DELETE = (1, 0x005)
GET = (2, 0x005)
DUMP = (2, 0x301)

_SOL_NETLINK = 270
_STRICT_CHECK = 12  # NETLINK_GET_STRICT_CHK

_ERROR = 2  # NLMSG_ERROR
_DONE = 3  # NLMSG_DONE
_INTERRUPTED = 0x10  # NLM_F_DUMP_INTR
_HEADER_SIZE = 16  # of struct nlmsghdr

# A decoder returns the interface index, and a function that builds the value from the interface name. Names are
# resolved on every read, so a cached result stays valid when an interface is renamed.
type Decoded[T] = tuple[int, Callable[[str], T]] | None

_last_read: dict[tuple[int, int], dict[bytes, Decoded[Any]]] = {}


@until_changed
def interface_names() -> dict[int, str]:
    """Return the name of each interface by its index. The C library reads all details of all interfaces for this."""
    return dict(socket.if_nameindex())


def read_table[T](
    kind: int,
    decode: Callable[[Any], Decoded[T]],
    attributes: str,
    family: int = 0,
    only: Mapping[str, int] | None = None,
) -> list[T]:
    """Dump a kernel table. Decoding is slow, so only entries that differ from those of the last read are decoded.

    `only` has the fields or attributes by which the kernel filters the table.
    """
    for _ in range(5):
        replies = send_request(kind, DUMP, is_strict=bool(only), family=family, **(only or {}))
        if not any(struct.unpack_from("=6xH", reply)[0] & _INTERRUPTED for reply in replies):
            break  # otherwise the table changed during the dump, and entries may be missing
    names = {0: "", **interface_names()}
    last = _last_read.get((kind, family), {})
    current: dict[bytes, Decoded[T]] = {}
    for reply in replies:
        entry = _trim(reply, *_layout(kind, attributes))
        if entry in last:
            current[entry] = last[entry]
        else:
            current[entry] = decode(parse(kind, entry))
    _last_read[kind, family] = current
    return [build(names[index]) for index, build in filter(None, current.values()) if index in names]


def parse(kind: int, reply: bytes) -> Any:
    """Return pyroute2's message for a reply."""
    message = message_classes()[kind](reply)
    message.decode()
    return message


def _trim(reply: bytes, start: int, wanted: frozenset[int]) -> bytes:
    """Strip a netlink message down to the wanted attributes. The others are counters and timers that always change."""
    kept = (each for number, each in split(reply[start:], "=HH") if number in wanted)
    body = reply[_HEADER_SIZE:start] + b"".join(kept)
    return struct.pack("=I12x", _HEADER_SIZE + len(body)) + body


@cache
def _layout(kind: int, attributes: str) -> tuple[int, frozenset[int]]:
    """Return the offset of a message's first attribute, and the type numbers of the named attributes."""
    message = message_classes()[kind]
    start = _HEADER_SIZE + struct.calcsize("=" + "".join(code for _, code in message.fields))
    # An entry is (number, name, type), or (name, type) if its position is its number.
    entries = (each if isinstance(each[0], int) else (at, *each) for at, each in enumerate(message.nla_map))
    return start, frozenset(number for number, name, *_ in entries if name in attributes.split())


@cache
def message_classes() -> dict[int, Any]:
    """Import pyroute2's message classes. The whole package would cost 7 MB more, for databases, Wi-Fi and others."""
    modules = import_parts("pyroute2", [f"netlink.rtnl.{name}" for name in _MESSAGES.values()])
    return {kind: getattr(module, name) for (kind, name), module in zip(_MESSAGES.items(), modules, strict=True)}


def send_request(kind: int, operation: tuple[int, int], *, is_strict: bool = False, **values: Any) -> list[bytes]:
    """Send a netlink request, and return the replies.

    Upper-case keyword arguments set netlink attributes, and are skipped if None. The others set message fields.
    The kernel filters a dump by them only with `is_strict`.
    """
    if operation not in (GET, DUMP):
        forget_reads()  # the kernel does not report every change, such as an IPv6 address that is still tentative
    # The socket comes first: it raises OSError on Windows, where the import of pyroute2 would fail.
    with netlink_socket(socket.SOCK_RAW) as kernel:
        data = _encode_dump(kind, **values) if operation == DUMP else _encode(kind, operation, values)
        if is_strict:
            with suppress(OSError):  # before Linux 4.20
                kernel.setsockopt(_SOL_NETLINK, _STRICT_CHECK, 1)
        kernel.send(data)
        replies: list[bytes] = []
        while True:
            for number, reply in split(kernel.recv(1 << 16), "=IH"):
                if number in (_ERROR, _DONE):
                    if code := -struct.unpack_from("=i", reply, _HEADER_SIZE)[0]:
                        raise OSError(code, os.strerror(code))
                    return replies
                replies.append(reply)


@lru_cache(maxsize=32)
def _encode_dump(kind: int, **values: int) -> bytes:
    """Encode a request for a table. The same few are repeated, and encoding takes longer than the kernel's answer."""
    return _encode(kind, DUMP, values)


def _encode(kind: int, operation: tuple[int, int], values: Mapping[str, Any]) -> bytes:
    message = message_classes()[kind]()
    message["header"].update(type=kind + operation[0], flags=operation[1])
    message.update({key: value for key, value in values.items() if key.islower()})
    message["attrs"] = [(key, value) for key, value in values.items() if key.isupper() and value is not None]
    message.encode()
    return bytes(message.data)


def split(data: bytes, header: str) -> Iterator[tuple[int, bytes]]:
    """Yield the type and bytes of each message or attribute. `header` is the struct format of its length and type."""
    start = 0
    while start < len(data):
        length, number = struct.unpack_from(header, data, start)
        end = start + (length + 3 & ~3)
        yield number, data[start:end]
        start = end
