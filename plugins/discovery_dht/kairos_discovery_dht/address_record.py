"""The address list: a mutable DHT item (BEP 44) that holds node addresses. Reading or writing it needs the token.

Its key pair is derived from the token and an epoch's rendezvous name, and its DHT target from the public key. Without
the token, two lists cannot be linked to each other or to a network. The list has no owner: a member merges its record
into the version in the DHT, and writes the next version. Attributes that hold a list are called `page`.

    value: nonce 12 | AES-256-GCM of 24 records | tag 16; a record: who 6 | since u32 | IPv6 address 16 | port u16

IPv4 addresses are mapped (`::ffff:a.b.c.d`). `who` identifies the member; see `record_ids`. Of two records
with one ID, the later `since` (unix seconds by that node's clock) wins; port 0 means that the node has left. The list
is padded to full length, to hide the number of members. Some slots may hold relay addresses (`RelayList`) or requests
for NAT probing (`RequestSlot`). No I/O.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from itertools import islice

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kairos_core import Address
from kairos_discovery_dht.bencode import Value, encode
from kairos_discovery_dht.krpc import unpack

PIECE = 22
"""Bytes of the relays' addresses that fit into the slot of one record, after its `who`."""

_SINCE = 4  # bytes of the time before the relays' addresses

MAX_TEXT = 6 * PIECE - _SINCE
"""Maximum total length of the addresses. Every 22 characters use the slot of one member's record."""

# The sizes of fields in bytes; see the format above.
WHO = 6
NONCE = 12
TAG = 16

_RECORD = struct.Struct("!6sI16sH")
_REQUEST = struct.Struct("!4s2sIB15sH")
_REQUEST_MARKS = (b"p4", 0xFF, 1)

MAX_REQUESTS = 6
"""Requests per list; the newest are kept. Each uses the slot of one member's record."""

MAX_RECORDS = 24
"""Records per list; after meeting one member, a node finds the rest by gossip. A reply that also lists eight nodes must
fit into one datagram, and BEP 44 limits a value to 1000 bytes."""

MAX_VERSION = (1 << 63) - 1
"""The highest sequence number that DHT nodes accept (BEP 44)."""

RECENT = 6000
"""A record is stale if it is this many seconds older than the newest. Members refresh theirs every 45 minutes."""

STEP = 1 << 16
"""Each version's sequence number is random within a step of this size. Otherwise two concurrent writers would use the
same number, DHT nodes would store different lists, and no member would notice."""


@dataclass(frozen=True, slots=True, order=True)
class RelayList:
    """The relay addresses that a node published at time `since` (Unix seconds). A newer list replaces an older one.

        since u32 | HOST:PORT of each relay in ASCII, with spaces between | zeros

    The data is split into pieces of 22 bytes. Each fills a record slot whose `who` is zero.
    """

    since: int = 0
    addresses: tuple[str, ...] = ()

    @classmethod
    def fitting(cls, since: int, addresses: Iterable[str]) -> RelayList:
        """Create a relay list, omitting addresses that are not printable ASCII or exceed the size limit MAX_TEXT."""
        taken: list[str] = []
        for address in addresses:
            is_plain = address and all("!" <= character <= "~" for character in address)
            if is_plain and len(" ".join([*taken, address])) <= MAX_TEXT:
                taken.append(address)
        return cls(min(since, (1 << 32) - 1), tuple(taken)) if taken else cls()

    @classmethod
    def decode(cls, data: bytes) -> RelayList:
        """Decode a relay list from the bytes that the method `pieces` produced. Invalid parts are left out."""
        return cls.fitting(int.from_bytes(data[:_SINCE]), data[_SINCE:].rstrip(b"\0").decode("latin-1").split(" "))

    def pieces(self) -> list[bytes]:
        """Encode the relay addresses as fixed-size chunks for the DHT address list; [] if there are no relays."""
        data = self.since.to_bytes(_SINCE) + " ".join(self.addresses).encode() if self.addresses else b""
        return [data[at : at + PIECE].ljust(PIECE, b"\0") for at in range(0, len(data), PIECE)]


@dataclass(frozen=True, slots=True)
class Record:
    """One member's entry in an address list: its address, or None once the member has left."""

    who: bytes
    since: int
    address: Address | None


@dataclass(frozen=True, slots=True, order=True)
class RequestSlot:
    """A member's request for NAT probing; `probing_slots` encodes the body. A newer request replaces an older one.

        author 4 | "p4" | since u32 | 0xff | body 15 | 0x0001

    The byte 0xff would begin a multicast address, so no record of a member looks like this.
    """

    since: int
    author: bytes
    body: bytes

    def packed(self) -> bytes:
        kind, multicast, port = _REQUEST_MARKS
        return _REQUEST.pack(self.author, kind, self.since, multicast, self.body, port)


class AddressList:
    """This node's copy of the DHT item that lists the members' addresses for one time period (epoch)."""

    def __init__(self, secret: bytes) -> None:
        """Create the address list. `secret` is a 32-byte key that is derived from the token for each time period."""
        self._key = Ed25519PrivateKey.from_private_bytes(hmac.digest(secret, b"sign", "sha256"))
        self._cipher = AESGCM(hmac.digest(secret, b"seal", "sha256"))
        self._public_key = self._key.public_key()
        self._public = self._public_key.public_bytes_raw()
        self.target = hashlib.sha1(self._public, usedforsecurity=False).digest()
        """The DHT key of the list: the SHA-1 of its public key (BEP 44)."""
        self.announcement = hmac.digest(secret, b"announce", "sha256")[:20]
        """The info-hash under which members announce themselves (BEP 5) if no DHT node stores the list."""
        self.version = 0
        self.item: Mapping[bytes, Value] = {}
        """The newest version with its signature, as nodes store it."""
        self.records: dict[bytes, Record] = {}
        self.relays = RelayList()
        self.requests: dict[bytes, RequestSlot] = {}
        self._written: tuple[dict[bytes, Record], RelayList, set[RequestSlot]] = ({}, self.relays, set())

    def __repr__(self) -> str:
        return f"AddressList({self.target.hex()[:8]}, {len(self.records)} records)"

    def read(self, item: Mapping[bytes, Value]) -> bool:
        """Merge an item from a DHT node into this address list. Return False if it was not written with the token."""
        text = self._decrypt(item)
        version = item.get(b"seq")
        if text is None or not isinstance(version, int):
            return False
        records = list(_records(text))
        relays = _relays(text)
        requests = set(_requests(text))
        if version > self.version:
            self.version = version
            self.item = item
            self._written = {record.who: record for record in records}, relays, requests
        self.relays = max(self.relays, relays)
        self.add(*records)
        self.add_requests(*requests)
        return True

    @property
    def is_written(self) -> bool:
        """True if the newest signed version of this list holds all the addresses and relays that this node knows."""
        return self._written == (self.records, self.relays, {*self.requests.values()})

    def add(self, *records: Record) -> None:
        """Merge entries into the address list. A full list drops departed nodes first, then the oldest entries."""
        for record in records:
            known = self.records.get(record.who)
            if known is None or known.since < record.since:
                self.records[record.who] = record
        order = sorted(self.records.values(), key=lambda record: (record.address is None, -record.since, record.who))
        # A restarted bridge has a new ID at its old address: keep only the newest record.
        latest = {record.address or record.who: record for record in reversed(order)}
        self.records = {record.who: record for record in order if latest[record.address or record.who] is record}
        if self.relays.since < self._newest - RECENT:  # no member publishes these relays any more
            self.relays = RelayList()
        self.requests = {who: slot for who, slot in self.requests.items() if slot.since >= self._newest - RECENT}
        self.records = dict(islice(self.records.items(), MAX_RECORDS - len(self.relays.pieces()) - len(self.requests)))

    def add_requests(self, *requests: RequestSlot) -> None:
        """Merge requests for NAT probing into the address list."""
        newest = {slot.author: slot for slot in sorted((*self.requests.values(), *requests))}
        self.requests = {slot.author: slot for slot in sorted(newest.values())[-MAX_REQUESTS:]}
        self.add()

    @property
    def latest(self) -> int:
        """The time of the newest record or request."""
        return max([self._newest, *(slot.since for slot in self.requests.values())])

    def name_relays(self, addresses: Iterable[str]) -> None:
        """Replace the relay addresses in this list, unless `addresses` is empty.

        The relay addresses get the timestamp of the list's newest entry, or a later one if needed to replace the old
        addresses.
        """
        self.relays = max(self.relays, RelayList.fitting(max(self._newest, self.relays.since + 1), addresses))
        self.add()

    @property
    def _newest(self) -> int:
        return max((record.since for record in self.records.values()), default=0)

    def others(self, who: bytes, *aliases: bytes) -> int:
        """Count the other nodes that have a recent entry in this address list."""
        return sum(record.who not in (who, *aliases) for record in self.recent() if record.address)

    def recent(self) -> list[Record]:
        """Return the records that are not stale, including those of members that have left."""
        oldest = self._newest - RECENT
        return [record for record in self.records.values() if record.since >= oldest]

    def write(self, nonce: bytes, chance: int) -> None:
        """Encrypt and sign the address list, and store the result in `item`.

        `nonce` is 12 random bytes. `chance` is a random number that becomes part of the new version number.
        """
        self.version = min((self.version // STEP + 1) * STEP + chance % STEP, MAX_VERSION)
        slots = [*map(_packed, self.records.values()), *(bytes(WHO) + piece for piece in self.relays.pieces())]
        slots += [request.packed() for request in self.requests.values()]
        text = b"".join(slots).ljust(MAX_RECORDS * _RECORD.size, b"\0")
        value = nonce + self._cipher.encrypt(nonce, text, None)
        signature = self._key.sign(signed_text(self.version, value))
        self.item = {b"k": self._public, b"seq": self.version, b"sig": signature, b"v": value}
        self._written = dict(self.records), self.relays, {*self.requests.values()}

    def _decrypt(self, item: Mapping[bytes, Value]) -> bytes | None:
        """Decrypt a DHT item; return None if its writer did not have this network's token.

        Rejecting a forged item costs one signature check.
        """
        value = item.get(b"v")
        version = item.get(b"seq")
        signature = item.get(b"sig")
        if not (isinstance(value, bytes) and isinstance(version, int) and isinstance(signature, bytes)):
            return None
        if len(value) != NONCE + MAX_RECORDS * _RECORD.size + TAG or not 0 <= version <= MAX_VERSION:
            return None
        try:
            self._public_key.verify(signature, signed_text(version, value))
            return self._cipher.decrypt(value[:NONCE], value[NONCE:], None)
        except InvalidSignature, InvalidTag:
            return None


def signed_text(version: int, value: Value) -> bytes:
    """Return the bytes to sign for a mutable DHT item without salt. Source: BEP 44, "Signature Verification"."""
    return b"3:seqi%de1:v%b" % (version, encode(value))


def _packed(record: Record) -> bytes:
    if record.address is None:
        return _RECORD.pack(record.who, record.since, bytes(16), 0)
    ip = ip_address(record.address.host.partition("%")[0])
    host = ip.packed if ip.version == 6 else b"\0" * 10 + b"\xff\xff" + ip.packed
    return _RECORD.pack(record.who, record.since, host, record.address.port)


def _records(text: bytes) -> Iterable[Record]:
    """Yield the members' entries in a decrypted address list, skipping invalid entries and padding."""
    for who, since, host, port in _RECORD.iter_unpack(text):
        mapped = IPv6Address(host).ipv4_mapped
        address = unpack((mapped.packed if mapped else host) + port.to_bytes(2))
        if who != bytes(WHO) and (address is not None or not port):
            yield Record(who, since, address)


def _requests(text: bytes) -> Iterable[RequestSlot]:
    for author, kind, since, multicast, body, port in _REQUEST.iter_unpack(text):
        if (kind, multicast, port) == _REQUEST_MARKS:
            yield RequestSlot(since, author, body)


def _relays(text: bytes) -> RelayList:
    slots = (text[at : at + _RECORD.size] for at in range(0, len(text), _RECORD.size))
    return RelayList.decode(b"".join(slot[WHO:] for slot in slots if slot.startswith(bytes(WHO))))
