"""Derives DHT node IDs from the external IP address (BEP 42), so that a node cannot choose its ID freely. No I/O."""

from __future__ import annotations

from ipaddress import ip_address
from random import Random

from kairos_discovery_dht.krpc import ID, Contact

_MASKS = {4: bytes.fromhex("030f3fff"), 6: bytes.fromhex("0103070f1f3f7fff")}

_CASTAGNOLI = 0x82F63B78
"""The reversed polynomial of CRC-32C (RFC 3720, appendix B.4); zlib has only Ethernet's CRC-32."""


def make_node_id(host: str, random: Random) -> bytes:
    """Return a node ID for an external address. Its first 21 bits are derived from the address."""
    salt = random.getrandbits(8)
    free = int.from_bytes(random.randbytes(3)) & 0x7
    return (_prefix(host, salt) << 3 | free).to_bytes(3) + random.randbytes(ID - 4) + bytes([salt])


def has_valid_id(node: Contact) -> bool:
    """Return True if a node's ID is derived from its address, as BEP 42 requires."""
    return int.from_bytes(node.id[:3]) >> 3 == _prefix(node.address.host, node.id[-1])


def _prefix(host: str, salt: int) -> int:
    """Compute the first 21 bits of a BEP 42 node ID, given that the ID's last byte is `salt`."""
    ip = ip_address(host.partition("%")[0])
    masked = bytearray(byte & mask for byte, mask in zip(ip.packed, _MASKS[ip.version], strict=False))
    masked[0] |= (salt & 7) << 5
    return _crc32c(bytes(masked)) >> 11


def _crc32c(data: bytes) -> int:
    rest = 0xFFFFFFFF
    for byte in data:
        rest ^= byte
        for _ in range(8):
            rest = rest >> 1 ^ (_CASTAGNOLI if rest & 1 else 0)
    return rest ^ 0xFFFFFFFF
