"""The server side of a DHT node: stores items and announcements, and answers KRPC queries. No I/O.

It stores mutable items (BEP 44) and announcements (BEP 5), and returns known nodes. As in any DHT, every host may query
and write, so storage is limited in total and per host.
"""

from __future__ import annotations

import hashlib
import hmac
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from kairos_core import Address
from kairos_discovery_dht.address_record import MAX_VERSION, signed_text
from kairos_discovery_dht.bencode import Value, encode
from kairos_discovery_dht.krpc import Contact, Query, encode_failure, is_id, pack, pack_contacts
from kairos_discovery_dht.reply_size import ReplySizes, is_on_internet

KEPT_ITEM = 7200.0
"""Seconds for which an item is kept unless it is written again: the two hours of BEP 44."""

KEPT_ANNOUNCEMENT = 2700.0
"""Seconds for which an announcement is kept unless it is written again."""

MAX_STORED = 1024
"""Maximum stored items and announcements; 1024 items use 1.5 MB. Further ones are refused: evicting old entries would
let a flood empty the table."""

MAX_OF_HOST = 64
"""Maximum stored items and announcements from one host."""

MAX_VALUE = 1000
"""Maximum size of an encoded value in bytes (BEP 44)."""

SHOWN = 50
"""Announcements in one reply: 400 bytes."""

TIDY = 10.0
"""Minimum seconds between scans for expired entries when storage is full, so that a flood cannot force constant scans.
"""

TOKEN_TIME = 300.0
"""Seconds between rotations of the write token key. Tokens of the previous key stay valid (BEP 5)."""

OUTDATED = 302  # BEP 44


class Refusal(Exception):
    """The KRPC error that answers a query; the codes are those of BEP 5 and BEP 44."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


@dataclass(slots=True)
class _Stored:
    """A stored DHT item with its fields, or a stored peer announcement, which has no fields."""

    host: str
    until: float
    fields: Mapping[bytes, Value]


class Storage:
    """Stores DHT items and replies to KRPC queries. The callback `closest` returns the known nodes near a target ID."""

    def __init__(self, me: bytes, secret: bytes, closest: Callable[[bytes], Sequence[Contact]]) -> None:
        """Create an empty store. `secret` is the random key for DHT write tokens; it is new at each start."""
        self._me = me
        self._secret = secret
        self._closest = closest
        self._places: dict[bytes, dict[Address | None, _Stored]] = {}  # an item is under None
        self._hosts: Counter[str] = Counter()
        self._tidied = float("-inf")
        self._sizes = ReplySizes(me)
        self.written: Callable[[bytes], None] = lambda _target: None
        """Called with the target whenever another node stores a new version of an item."""

    def answer(self, query: Query, source: Address, now: float) -> bytes:
        """Return the datagram that answers a query: a reply, or an error, which is shorter than its query."""
        try:
            values = self._answered(query, source, now)
        except Refusal as refusal:
            failure = encode_failure(query.transaction, refusal.code, refusal.reason)
            if refusal.code == OUTDATED:
                self._sizes.credit(source, query.size - len(failure))
            return failure
        return self._sizes.encode(query, source, values)

    def item(self, target: bytes, now: float) -> Mapping[bytes, Value]:
        """Return the fields of the item stored under a target ID; empty if there is no such item."""
        stored = self._places.get(target, {}).get(None)
        return stored.fields if stored is not None and stored.until > now else {}

    def put(self, target: bytes, fields: Mapping[bytes, Value], host: str, now: float) -> bool:
        """Store a verified DHT item, and return True if it is new. Raises Refusal (code 302 if it is outdated)."""
        current = self.item(target, now)
        before = current.get(b"seq")
        version = fields[b"seq"]
        if isinstance(before, int) and isinstance(version, int) and version <= before and fields != current:
            raise Refusal(OUTDATED, "a newer version is here")
        self._keep(target, None, _Stored(host, now + KEPT_ITEM, fields), now)
        return fields != current

    def _answered(self, query: Query, source: Address, now: float) -> Mapping[bytes, Value]:
        given = query.arguments
        match query.method:
            case b"ping":
                return {}
            case b"find_node":
                return self._nodes(_target(given.get(b"target")), source)
            case b"get":
                target = _target(given.get(b"target"))
                return {**self._found(target, source, now), **self._shown(target, given.get(b"seq"), now)}
            case b"get_peers":
                target = _target(given.get(b"info_hash"))
                return {**self._found(target, source, now), b"values": self._announced(target, source, now)}
            case b"put":
                self._put(given, source, now)
                return {}
            case b"announce_peer":
                self._announce(given, source, now)
                return {}
        raise Refusal(204, "method unknown")

    def _found(self, target: bytes, source: Address, now: float) -> dict[bytes, Value]:
        return {**self._nodes(target, source), b"token": self._token(source.host, now)}

    def _nodes(self, target: bytes, source: Address) -> dict[bytes, Value]:
        nodes = self._closest(target)
        if is_on_internet(source):
            nodes = [each for each in nodes if is_on_internet(each.address)]
        return pack_contacts(nodes)

    def _shown(self, target: bytes, known: Value | None, now: float) -> Mapping[bytes, Value]:
        """Return a stored DHT item. If the querying node already has it, return only its sequence number (BEP 44)."""
        item = self.item(target, now)
        version = item.get(b"seq")
        if isinstance(known, int) and isinstance(version, int) and version <= known:
            return {b"seq": version}
        return item

    def _announced(self, target: bytes, source: Address, now: float) -> list[Value]:
        announced = (address for address, one in self._places.get(target, {}).items() if one.until > now)
        addresses = filter(None, announced)
        shown = filter(is_on_internet, addresses) if is_on_internet(source) else addresses
        return [pack(address) for address in islice(shown, SHOWN)]

    def _put(self, given: Mapping[bytes, Value], source: Address, now: float) -> None:
        self._check_token(given, source, now)
        key, version, signature, value = (given.get(name) for name in (b"k", b"seq", b"sig", b"v"))
        if not (isinstance(key, bytes) and isinstance(version, int) and isinstance(signature, bytes) and value):
            raise Refusal(203, "only mutable items are kept here")
        if len(encode(value)) > MAX_VALUE:
            raise Refusal(205, "the value is too big")
        if given.get(b"salt") or not 0 <= version <= MAX_VERSION or not _is_signed(key, version, signature, value):
            raise Refusal(206, "invalid signature")
        target = hashlib.sha1(key, usedforsecurity=False).digest()
        fields: dict[bytes, Value] = {b"k": key, b"seq": version, b"sig": signature, b"v": value}
        if self.put(target, fields, source.host, now):
            self.written(target)

    def _announce(self, given: Mapping[bytes, Value], source: Address, now: float) -> None:
        self._check_token(given, source, now)
        port = source.port if given.get(b"implied_port") else given.get(b"port")
        if not isinstance(port, int) or not 0 < port < 65536:
            raise Refusal(203, "no port")
        announced = _Stored(source.host, now + KEPT_ANNOUNCEMENT, {})
        self._keep(_target(given.get(b"info_hash")), Address(source.host, port), announced, now)

    def _keep(self, target: bytes, address: Address | None, stored: _Stored, now: float) -> None:
        place = self._places.get(target, {})
        if address not in place:
            if self._is_full(stored.host) and now >= self._tidied + TIDY:
                self._remove_expired(now)
            if self._is_full(stored.host):
                raise Refusal(202, "no room")
        before = place.get(address)
        self._hosts.update([stored.host])
        self._hosts.subtract([before.host] if before is not None else [])
        self._places.setdefault(target, {})[address] = stored

    def _is_full(self, host: str) -> bool:
        return self._hosts[host] >= MAX_OF_HOST or self._hosts.total() >= MAX_STORED

    def _remove_expired(self, now: float) -> None:
        """Remove expired items and announcements, in linear time."""
        self._tidied = now
        unexpired = {
            target: {address: one for address, one in place.items() if one.until > now}
            for target, place in self._places.items()
        }
        self._places = {target: place for target, place in unexpired.items() if place}
        self._hosts = Counter(one.host for place in self._places.values() for one in place.values())

    def _check_token(self, given: Mapping[bytes, Value], source: Address, now: float) -> None:
        if given.get(b"token") not in (self._token(source.host, now), self._token(source.host, now - TOKEN_TIME)):
            raise Refusal(203, "bad token")

    def _token(self, host: str, now: float) -> bytes:
        text = f"{host} {int(now // TOKEN_TIME)}"
        return hmac.digest(self._secret, text.encode(), "sha256")[:4]


def _target(value: Value | None) -> bytes:
    if not isinstance(value, bytes) or not is_id(value):
        raise Refusal(203, "no target")
    return value


def _is_signed(key: bytes, version: int, signature: bytes, value: Value) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, signed_text(version, value))
    except InvalidSignature, ValueError:
        return False
    return True
