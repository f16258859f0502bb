"""Reads from the kernel's packet filter without starting a program. Source: linux/netfilter/nf_tables.h."""

import socket
import struct
from collections.abc import Iterator

from kairos_core.host.netlink_requests import split
from kairos_sdk.host.connections import DUMP, exchange

NESTED = 0x8000

_NETLINK_NETFILTER = 12
_FAMILY = struct.Struct("=B3x")  # nfgenmsg
_INET = 1  # NFPROTO_INET
_GET_ELEMENTS = 0xA0D  # NFNL_SUBSYS_NFTABLES, NFT_MSG_GETSETELEM

# NFTA_SET_ELEM_LIST_*, NFTA_SET_ELEM_KEY and NFTA_DATA_VALUE
_TABLE = 1
_SET = 2
_ELEMENTS = 3
_KEY = 1
_VALUE = 1


def dump(kind: int, family: int, query: bytes = b"") -> Iterator[bytes]:
    """Yield the attributes of each answer to a request for a list. Raises OSError."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as kernel:
        for answer in exchange(kernel, kind, DUMP, _FAMILY.pack(family) + query):
            yield answer[_FAMILY.size :]


def ports_in_set(table: str, name: str) -> Iterator[int]:
    """Yield the ports in a set of an nftables table of the family `inet`. Raises OSError."""
    query = attribute(_TABLE, f"{table}\0".encode()) + attribute(_SET, f"{name}\0".encode())
    for answer in dump(_GET_ELEMENTS, _INET, query):
        for _, element in split(read_attributes(answer).get(_ELEMENTS, b""), "=HH"):
            key = read_attributes(element[4:])[_KEY]
            yield int.from_bytes(read_attributes(key)[_VALUE][:2])


def attribute(kind: int, value: bytes) -> bytes:
    """Return a netlink attribute, with its padding."""
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def read_attributes(data: bytes) -> dict[int, bytes]:
    """Return the value of each netlink attribute, by its type."""
    return {kind & ~NESTED: each[4 : struct.unpack_from("=H", each)[0]] for kind, each in split(data, "=HH")}
