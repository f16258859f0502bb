"""The door: hands the operator's orders to machines that lack the current secret, and fetches theirs. Pure.

Its key comes from the first token and never changes, so a thief has it too. The door therefore gives nothing but
signed orders, whose secrets are sealed, and it speaks in datagrams of its own: no stream and no ledger is behind it.

    a datagram under an unknown key  ->
                                     <-  NOTICE  "my orders have this digest"
    ASK    number                    ->
                                     <-  PART    number, total, bytes          (ASK and PART repeat)
    KNOCK  peer id, name             ->          only while the orders hold no secret for this machine

Each message is `kind u8 | cookie 6 B | digest 10 B | number u16 | rest`, sealed as a datagram of the gossip. The cookie
is a keyed hash of the asker's address: until it comes back, no answer is longer than its question. A transfer that
loses a datagram goes on at the next NOTICE.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import struct
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from random import Random
from typing import TypeVar

from kairos_core.crypto.keyring import Keyring, NetworkKey
from kairos_core.crypto.seal import NONCE, SEAL_OVERHEAD, DatagramSeal, key_id_of
from kairos_core.drops import Drop
from kairos_core.errors import ProtocolError
from kairos_core.model import Address, PeerId
from kairos_core.rate_limit import RateLimiter

COOKIE, DIGEST = 6, 10
_HEAD = struct.Struct(f"!B{COOKIE}s{DIGEST}sH")
_TOTAL = struct.Struct("!I")
NOTICE_SIZE = SEAL_OVERHEAD + _HEAD.size

PART_SIZE = 1100
"""Bytes of orders in one datagram: the sealed secrets of ten machines."""

MAX_BUNDLE = 1 << 20
"""Bytes of orders in one transfer: three crossed rotations of 2,000 machines. Bounds what a thief makes us hold."""

MAX_TRANSFERS = 8
"""Transfers under way at once; a new one replaces the stalest of the host that has most."""

MAX_REMEMBERED = 256
"""Digests that were fetched, and machines that knock, kept in memory. Stops invented ones from filling it."""

MAX_KNOCKED = 16
"""Doors at which a waiting machine knocks. Raising it lets more agents know it by name, at a datagram a second each."""

SOURCE_RATE, SOURCE_BURST = 50.0, 1000.0
"""Datagrams sent to one address, and PARTs to one host, each second and at once: one whole bundle. All hosts together
get ten times as many PARTs. Stops a thief from using up a member's uplink; raising it lets more machines return at the
same moment. Short answers have no common limit, since any stranger could use it up."""

BUNDLE_RATE, BUNDLE_BURST = 2.0, 16.0
"""Bundles read from one host each second, and at once; each may cost signatures to verify."""

VISIT = 15.0
"""Seconds after its last knock for which a machine counts as waiting, and for which it knocks at a silent door."""

MAX_NAME = 63


class EnrollmentMessageType(IntEnum):
    """The first byte of a message of the door."""

    NOTICE, ASK, PART, KNOCK = range(1, 5)


@dataclass(frozen=True, slots=True)
class PendingMachine:
    """A machine that waits at the door. Its name is its own claim; only the holder of `peer` gains by an admission."""

    peer: PeerId
    name: str
    address: Address
    knocked: float


@dataclass(slots=True)
class _Transfer:
    cookie: bytes
    digest: bytes
    received: bytearray = field(default_factory=bytearray)

    @property
    def question(self) -> tuple[bytes, bytes, int]:
        """The fields of the next ASK, which its PART repeats."""
        return self.cookie, self.digest, len(self.received) // PART_SIZE


def door_key(keyring: Keyring) -> NetworkKey:
    """Return the door's key, which depends on no clock and on no rotation."""
    return NetworkKey("door", keyring.secret("door"), b"")


class EnrollmentProtocol:
    """One node's door, and its visits at the doors of others."""

    def __init__(
        self, keyring: Keyring, random: Random, drops: Counter[str], fetched: Callable[[bytes], None] = lambda _: None
    ) -> None:
        """`fetched` takes the bundle of another door, and may raise ProtocolError."""
        self._fetched = fetched
        self._keyring, self._random, self._drops = keyring, random, drops
        self._cookie_key = random.randbytes(16)
        self._out: deque[tuple[bytes, Address]] = deque()
        self._transfers: dict[Address, _Transfer] = {}
        self._known: dict[bytes, None] = {}
        self._doors: dict[Address, tuple[bytes, float]] = {}  # with the cookie that each has given us, and when
        self._visitors: dict[PeerId, PendingMachine] = {}
        self._to_one = RateLimiter(SOURCE_RATE, SOURCE_BURST)
        self._to_all = RateLimiter(10 * SOURCE_RATE, 10 * SOURCE_BURST)
        self._bundles = RateLimiter(BUNDLE_RATE, BUNDLE_BURST)
        self.offer(b"")
        self._use_key()

    def _use_key(self) -> None:
        self._key, self._seal = door_key(self._keyring), DatagramSeal()
        self._seal.use((self._key,))

    def offer(self, bundle: bytes) -> None:
        """Set the encoded orders that this door hands out."""
        self._bundle, self._digest = bundle, _digest(bundle)

    def receive(self, data: bytes, source: Address, now: float, unix_now: float) -> bool:
        """Look at a datagram before the gossip does; return whether it was for the door. Never raises."""
        key_id = key_id_of(data)
        if key_id == self._key.key_id:
            try:
                self._receive(self._seal.open(data), source, now)
            except ProtocolError as error:
                self._drops[error.drop] += 1
            return True
        # Longer than a NOTICE: else the doors of two networks would answer each other for ever.
        may_answer = self._keyring.switches and key_id is not None and len(data) > NOTICE_SIZE
        if may_answer and all(key.key_id != key_id for key in self._keyring.accepted(unix_now)):
            self.notify(source, now)
        return False

    def notify(self, address: Address, now: float) -> None:
        """Tell the node at an address which orders this door has."""
        self._send(_HEAD.pack(EnrollmentMessageType.NOTICE, self._cookie(address), self._digest, 0), address, now)

    def knock(self, me: PeerId, name: str, now: float) -> None:
        """Tell the doors that have answered lately that this machine waits; each replies with a NOTICE."""
        for address in self.doors(now):
            head = _HEAD.pack(EnrollmentMessageType.KNOCK, self._doors[address][0], self._digest, 0)
            self._send(head + me.public_key + name.encode()[:MAX_NAME], address, now)

    def doors(self, now: float) -> list[Address]:
        """Return the addresses of the doors that have answered lately."""
        return [address for address, (_, heard) in self._doors.items() if now < heard + VISIT]

    def visitors(self, now: float) -> list[PendingMachine]:
        """Return the machines that have knocked here lately."""
        return [visitor for visitor in self._visitors.values() if now < visitor.knocked + VISIT]

    def datagrams_to_send(self) -> Iterator[tuple[bytes, Address]]:
        """Yield each sealed datagram that waits to be sent, once, with its destination."""
        while self._out:
            yield self._out.popleft()

    def _receive(self, message: bytes, source: Address, now: float) -> None:
        if len(message) < _HEAD.size:
            raise ProtocolError(Drop.MALFORMED, "door")
        (kind, cookie, digest, number), rest = _HEAD.unpack_from(message), message[_HEAD.size :]
        is_proven = hmac.compare_digest(cookie, self._cookie(source))
        if kind == EnrollmentMessageType.NOTICE:
            self._receive_notice(cookie, digest, source, now)
        elif kind == EnrollmentMessageType.PART and len(rest) > _TOTAL.size:
            self._receive_part((cookie, digest, number), rest, source, now)
        elif kind == EnrollmentMessageType.ASK:
            if is_proven and digest == self._digest:
                self._give(number, source, now)
            else:
                self.notify(source, now)
        elif kind == EnrollmentMessageType.KNOCK and len(rest) >= 32:
            if is_proven:
                visitor = PendingMachine(PeerId(rest[:32]), plain_name(rest[32:].decode("latin-1")), source, now)
                _remember(self._visitors, visitor.peer, visitor, MAX_REMEMBERED)
            self.notify(source, now)
        else:
            raise ProtocolError(Drop.MALFORMED, "door")

    def _give(self, number: int, asker: Address, now: float) -> None:
        if not (_spend(self._to_one, asker.host, now) and _spend(self._to_all, None, now)):
            raise ProtocolError(Drop.GREEDY, "orders at the door")
        head = _HEAD.pack(EnrollmentMessageType.PART, self._cookie(asker), self._digest, number)
        head += _TOTAL.pack(len(self._bundle))
        self._send(head + self._bundle[number * PART_SIZE : (number + 1) * PART_SIZE], asker, now)

    def _receive_notice(self, cookie: bytes, digest: bytes, source: Address, now: float) -> None:
        _remember(self._doors, source, (cookie, now), MAX_KNOCKED)
        if self._is_wanted(digest):
            transfer = self._transfers.get(source)
            if transfer is None or (transfer.cookie, transfer.digest) != (cookie, digest):
                transfer = _Transfer(cookie, digest)
            self._ask(transfer, source, now)

    def _is_wanted(self, digest: bytes) -> bool:
        return digest not in (self._digest, _digest(b"")) and digest not in self._known

    def _ask(self, transfer: _Transfer, door: Address, now: float) -> None:
        if door not in self._transfers and len(self._transfers) >= MAX_TRANSFERS:
            hosts = Counter(address.host for address in self._transfers)
            del self._transfers[max(self._transfers, key=lambda address: hosts[address.host])]
        _remember(self._transfers, door, transfer, MAX_TRANSFERS)
        self._send(_HEAD.pack(EnrollmentMessageType.ASK, *transfer.question), door, now)

    def _receive_part(self, head: tuple[bytes, bytes, int], rest: bytes, source: Address, now: float) -> None:
        (total,), transfer = _TOTAL.unpack_from(rest), self._transfers.get(source)
        if transfer is None or head != transfer.question:
            return  # the answer to a question that was asked twice
        del self._transfers[source]
        if total > MAX_BUNDLE:
            raise ProtocolError(Drop.OVERSIZED, "orders at the door")
        if not self._is_wanted(transfer.digest):  # another door was faster
            return
        transfer.received += rest[_TOTAL.size :]
        if len(transfer.received) < total:
            self._ask(transfer, source, now)
        else:
            self._finish(bytes(transfer.received), transfer.digest, source, now)

    def _finish(self, bundle: bytes, digest: bytes, source: Address, now: float) -> None:
        if _digest(bundle) != digest:  # else a thief could make us believe that we have the real one
            raise ProtocolError(Drop.MALFORMED, "orders at the door")
        if not _spend(self._bundles, source.host, now):
            raise ProtocolError(Drop.GREEDY, "orders at the door")
        self._fetched(bundle)
        _remember(self._known, digest, None, MAX_REMEMBERED)

    def _cookie(self, address: Address) -> bytes:
        return hashlib.blake2s(str(address).encode(), key=self._cookie_key, digest_size=COOKIE).digest()

    def _send(self, message: bytes, destination: Address, now: float) -> None:
        if not _spend(self._to_one, destination, now):
            self._drops[Drop.GREEDY] += 1
            return
        self._out.append((self._seal.seal(message, self._random.randbytes(NONCE)), destination))


def _spend(limiter: RateLimiter, key: Hashable, now: float) -> bool:
    if has_room := limiter.has(key, 1.0, now):
        limiter.spend(key, 1.0, now)
    return has_room


def _digest(bundle: bytes) -> bytes:
    return hashlib.blake2b(bundle, digest_size=DIGEST).digest()


def plain_name(name: str) -> str:
    """Cut the name that a machine claims to the length and the characters of a host name."""
    return re.sub(r"[^A-Za-z0-9._-]", "?", name[:MAX_NAME])


_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


def _remember(table: dict[_Key, _Value], key: _Key, value: _Value, most: int) -> None:
    table.pop(key, None)
    table[key] = value
    if len(table) > most:
        del table[next(iter(table))]
