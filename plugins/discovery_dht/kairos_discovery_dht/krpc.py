"""Encodes and decodes KRPC, the messages of the mainline DHT. No I/O.

A query, its reply or an error is one datagram: a bencoded dictionary, so its first byte is `d`. Sources: BEP 5 (ping,
find_node, get_peers, announce_peer), BEP 32 (IPv6), BEP 42 (`ip`: our address as the replying node sees it), BEP 43
(`ro`: a read-only node, which gets no queries), BEP 44 (get, put). `pad` in a query and `tc` in a reply are Kairos' own
(see `reply_size`); other programs ignore them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from kairos_core import Address, ProtocolError
from kairos_discovery_dht.bencode import Value, decode, encode
from kairos_discovery_dht.drops import DhtDrop

ID = 20
"""Bytes of a node ID, and of a target: the ID that a lookup searches for."""

MAX_TRANSACTION = 16
"""Maximum length of a transaction ID in bytes. Replies repeat it, so this limits amplification."""

MAX_TOKEN = 64
"""Maximum length of a write token (BEP 5) in bytes; libtorrent's have 4, as do ours."""

MAX_NODES = 16
"""Nodes read from one reply: twice the usual 8."""

MAX_VALUES = 100
"""Peer addresses read from one reply: as many as libtorrent sends."""

_LANS = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))

_ITEM = (b"k", b"seq", b"sig", b"v")


@dataclass(frozen=True, slots=True)
class Contact:
    """A node of the DHT: its ID and its UDP address."""

    id: bytes
    address: Address


@dataclass(frozen=True, slots=True)
class Query:
    """A KRPC query from another node. Of its arguments, only `id` is validated."""

    transaction: bytes
    method: bytes
    arguments: Mapping[bytes, Value]
    size: int = field(default=0, compare=False)
    """Bytes of the datagram."""


@dataclass(frozen=True, slots=True)
class Reply:
    """A KRPC response from another node (BEP 5). All fields are validated; invalid optional fields are omitted."""

    transaction: bytes
    id: bytes
    seen: Address | None = None
    """Our external address as the replying node sees it (BEP 42), with the port of the socket that sent the query."""
    nodes: Sequence[Contact] = ()
    values: Sequence[Address] = ()
    """Addresses of the peers that were announced under the info-hash (BEP 5, get_peers)."""
    token: bytes | None = None
    """The write token: for some minutes it lets us store items and announcements at this node."""
    item: Mapping[bytes, Value] = field(default_factory=dict)
    """`k`, `seq`, `sig`, `v` of a stored item, unchecked."""
    is_truncated: bool = False
    """True if the node has left out an item or announcements, and sends them only for a padded query."""


@dataclass(frozen=True, slots=True)
class Failure:
    """A KRPC error response to one of our queries."""

    transaction: bytes
    code: int


type Message = Query | Reply | Failure


def encode_query(transaction: bytes, me: bytes, method: bytes, arguments: Mapping[bytes, Value]) -> bytes:
    """Encode a query. It sets the read-only flag `ro` (BEP 43), so that the receiver does not query us back."""
    return encode({b"a": {**arguments, b"id": me}, b"q": method, b"ro": 1, b"t": transaction, b"y": b"q"})


def encode_padded_query(
    transaction: bytes, me: bytes, method: bytes, arguments: Mapping[bytes, Value], size: int
) -> bytes:
    """Encode a query of `size` bytes, or a few less, so that the reply may be as large."""
    room = size - len(encode_query(transaction, me, method, {**arguments, b"pad": b""}))
    return encode_query(transaction, me, method, {**arguments, b"pad": bytes(max(0, room - len(str(room))))})


def encode_reply(transaction: bytes, me: bytes, source: Address | None, values: Mapping[bytes, Value]) -> bytes:
    """Encode the reply to a KRPC query. `source` is the address that the query came from, or None to leave it out."""
    seen: dict[bytes, Value] = {b"ip": pack(source)} if source else {}
    return encode({**seen, b"r": {**values, b"id": me}, b"t": transaction, b"y": b"r"})


def encode_failure(transaction: bytes, code: int, reason: str) -> bytes:
    """Return the datagram of a KRPC error; the codes are those of BEP 5 and BEP 44."""
    return encode({b"e": [code, reason.encode()], b"t": transaction, b"y": b"e"})


def decode_message(data: bytes) -> Message:
    """Decode a KRPC message, with bounded work for any input. Raises ProtocolError (dht_malformed)."""
    try:
        message = decode(data)
    except ValueError as error:
        raise ProtocolError(DhtDrop.MALFORMED, str(error)) from None
    if isinstance(message, dict):
        transaction = message.get(b"t")
        kind = message.get(b"y")
        if isinstance(transaction, bytes) and len(transaction) <= MAX_TRANSACTION:
            read = _READERS.get(kind) if isinstance(kind, bytes) else None
            found = read(transaction, message) if read is not None else None
            if isinstance(found, Query):
                return replace(found, size=len(data))
            if found is not None:
                return found
    raise ProtocolError(DhtDrop.MALFORMED, "the DHT message is not a query, reply or error")


def _query(transaction: bytes, message: Mapping[bytes, Value]) -> Query | None:
    method = message.get(b"q")
    arguments = message.get(b"a")
    if isinstance(method, bytes) and isinstance(arguments, dict) and is_id(arguments.get(b"id")):
        return Query(transaction, method, arguments)
    return None


def _reply(transaction: bytes, message: Mapping[bytes, Value]) -> Reply | None:
    body = message.get(b"r")
    node = body.get(b"id") if isinstance(body, dict) else None
    if not isinstance(body, dict) or not isinstance(node, bytes) or len(node) != ID:
        return None
    token = body.get(b"token")
    values = body.get(b"values")
    packed = values[:MAX_VALUES] if isinstance(values, list) else []
    addresses = (unpack(value) for value in packed if isinstance(value, bytes))
    return Reply(
        transaction,
        node,
        seen=unpack(message.get(b"ip")),
        nodes=(*_contacts(body.get(b"nodes"), 4), *_contacts(body.get(b"nodes6"), 16)),
        values=tuple(address for address in addresses if address is not None),
        token=token if isinstance(token, bytes) and len(token) <= MAX_TOKEN else None,
        item={key: body[key] for key in _ITEM if key in body},
        is_truncated=body.get(b"tc") == 1,
    )


def _failure(transaction: bytes, message: Mapping[bytes, Value]) -> Failure | None:
    match message.get(b"e"):
        case [int(code), *_]:
            return Failure(transaction, code)
    return None


_READERS: Mapping[bytes, Callable[[bytes, Mapping[bytes, Value]], Message | None]] = {
    b"q": _query,
    b"r": _reply,
    b"e": _failure,
}


def is_id(value: Value | None) -> bool:
    """Return True if a value has the format of a DHT node ID or of a lookup target."""
    return isinstance(value, bytes) and len(value) == ID


def is_in_a_lan(address: Address) -> bool:
    """Return True if an address is in a private range (RFC 1918, RFC 4193).

    No public DHT node has such an address: an attacker could return one to direct our datagrams into our own LAN.
    """
    ip = ip_address(address.host.partition("%")[0])
    return any(ip.version == network.version and ip in network for network in _LANS)


def pack(address: Address) -> bytes:
    """Return the compact IP-address/port info (BEP 5) of an address: 6 bytes, or 18 for IPv6."""
    return ip_address(address.host.partition("%")[0]).packed + address.port.to_bytes(2)


def unpack(value: Value | None) -> Address | None:
    """Decode a compact IP address and port. Return None if it is malformed or is not valid for a DHT node."""
    if not isinstance(value, bytes) or len(value) not in (6, 18):
        return None
    ip = IPv4Address(value[:4]) if len(value) == 6 else IPv6Address(value[:16])
    port = int.from_bytes(value[-2:])
    # Prevents another node from directing our datagrams to this host, to the whole LAN, or to invalid addresses.
    is_reachable = not (ip.is_multicast or ip.is_unspecified or ip.is_loopback or ip.is_link_local or ip.is_reserved)
    return Address(str(ip), port) if port and is_reachable else None


def pack_contacts(contacts: Sequence[Contact]) -> dict[bytes, Value]:
    """Encode DHT nodes as the reply fields `nodes` and `nodes6` (compact node info, BEP 5 and BEP 32)."""
    fields: dict[bytes, Value] = {}
    for name, is_ipv6 in ((b"nodes", False), (b"nodes6", True)):
        chosen = [node for node in contacts if node.address.is_ipv6 is is_ipv6]
        if chosen or not is_ipv6:
            fields[name] = b"".join(node.id + pack(node.address) for node in chosen)
    return fields


def _contacts(value: Value | None, length: int) -> list[Contact]:
    size = ID + length + 2
    if not isinstance(value, bytes) or len(value) % size:
        return []
    pieces = [value[at : at + size] for at in range(0, len(value), size)][:MAX_NODES]
    found = ((piece[:ID], unpack(piece[ID:])) for piece in pieces)
    return [Contact(node, address) for node, address in found if address is not None]
