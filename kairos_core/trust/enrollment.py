"""The enrollment protocol: exchanges signed orders with machines that lack the current network secret. No I/O.

Its key derives from the original token and never changes, so an attacker with that token has it too. The protocol
therefore serves only signed orders, whose secrets are encrypted, and gives no access to streams or the ledger.

    a datagram under an unknown key  ->
                                     <-  NOTICE  "my orders have this digest"
    ASK    number                    ->
                                     <-  PART    number, total, bytes          (ASK and PART repeat)
    KNOCK  peer id, name             ->          enrollment request, while the orders hold no secret for this machine

Each message is `kind u8 | cookie 6 B | digest 10 B | number u16 | rest`, encrypted like a gossip datagram. The cookie
is a keyed hash of the client's address: until the client returns it, no response is longer than its request. After
packet loss, a transfer resumes at the next NOTICE.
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

from kairos_core.crypto.keyring import Keyring, NetworkKey
from kairos_core.crypto.seal import NONCE, SEAL_OVERHEAD, DatagramSeal, key_id_of
from kairos_core.errors import ProtocolError
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.net.rate_limit import RateLimiter

COOKIE = 6  # bytes of the keyed hash of a sender's address
DIGEST = 10  # bytes of the hash that identifies a bundle
_HEAD = struct.Struct(f"!B{COOKIE}s{DIGEST}sH")
_TOTAL = struct.Struct("!I")
NOTICE_SIZE = SEAL_OVERHEAD + _HEAD.size

PART_SIZE = 1100
"""Bytes of orders in one datagram: the sealed secrets of ten machines."""

MAX_BUNDLE = 1 << 20
"""Maximum bytes per transfer: three concurrent rotations of 2,000 machines. Bounds the memory an attacker can use."""

MAX_TRANSFERS = 8
"""Maximum concurrent transfers. A new one replaces the least recently active one of the host with the most."""

MAX_REMEMBERED = 256
"""Maximum fetched digests, and maximum pending machines, kept in memory. Bounds the effect of forged ones."""

MAX_SERVERS = 16
"""Maximum members to which a pending machine sends enrollment requests, at one datagram per second each."""

SOURCE_RATE = 50.0
"""Datagrams per second to one address, and PARTs per second to one host. All hosts together get ten times as many
PARTs. The limit stops an attacker from saturating a member's uplink; a higher one lets more machines rejoin
concurrently. Short responses have no global limit, because any non-member could exhaust it."""

SOURCE_BURST = 1000.0
"""Datagrams to one address, and PARTs to one host, in one burst: enough for one whole bundle."""

BUNDLE_RATE = 2.0
"""Bundles per second that are accepted from one host. Each may require signature checks."""

BUNDLE_BURST = 16.0
"""Bundles that are accepted from one host in one burst."""

PENDING_TIMEOUT = 15.0
"""Seconds that a machine stays pending after its last request, and that it keeps retrying a silent member."""

MAX_NAME = 63


class EnrollmentMessageType(IntEnum):
    """The first byte of an enrollment message."""

    NOTICE = 1
    ASK = 2
    PART = 3
    KNOCK = 4


@dataclass(frozen=True, slots=True)
class PendingMachine:
    """A machine that is pending approval. `knocked` is the time of its last request.

    Its name is not verified, but only the holder of the key `peer` can use the approval.
    """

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
    def request(self) -> tuple[bytes, bytes, int]:
        """The fields of the next request (ASK) for signed orders. The response (PART) repeats these fields."""
        return self.cookie, self.digest, len(self.received) // PART_SIZE


def enrollment_key(keyring: Keyring) -> NetworkKey:
    """Return the key that encrypts enrollment messages. The key never changes, even if the network secret does."""
    return NetworkKey("door", keyring.secret("door"), b"")


class EnrollmentProtocol:
    """The client and server sides of one node's enrollment protocol."""

    def __init__(
        self, keyring: Keyring, random: Random, drops: Counter[str], fetched: Callable[[bytes], None] = lambda _: None
    ) -> None:
        """Set up the protocol. Signed orders from peers are passed to `fetched`, which may raise ProtocolError."""
        self._fetched = fetched
        self._keyring = keyring
        self._random = random
        self._drops = drops
        self._cookie_key = random.randbytes(16)
        self._out: deque[tuple[bytes, Address]] = deque()
        self._transfers: dict[Address, _Transfer] = {}
        self._known: dict[bytes, None] = {}
        self._servers: dict[Address, tuple[bytes, float]] = {}  # each server's cookie, and when it arrived
        self._pending: dict[PeerId, PendingMachine] = {}
        self._to_one = RateLimiter(SOURCE_RATE, SOURCE_BURST)
        self._to_all = RateLimiter(10 * SOURCE_RATE, 10 * SOURCE_BURST)
        self._bundles = RateLimiter(BUNDLE_RATE, BUNDLE_BURST)
        self.offer(b"")
        self._use_key()

    def _use_key(self) -> None:
        self._key = enrollment_key(self._keyring)
        self._seal = DatagramSeal()
        self._seal.use((self._key,))

    def offer(self, bundle: bytes) -> None:
        """Set the encoded signed orders that other machines can download from this node."""
        self._bundle = bundle
        self._digest = _digest(bundle)

    def receive(self, data: bytes, source: Address, now: float, unix_now: float) -> bool:
        """Inspect a datagram before the gossip layer does; return True if it is an enrollment message. Never raises."""
        key_id = key_id_of(data)
        if key_id == self._key.key_id:
            try:
                self._receive(self._seal.open(data), source, now)
            except ProtocolError as error:
                self._drops[error.drop] += 1
            return True
        # Only answer datagrams longer than a NOTICE, or nodes of two networks would answer each other endlessly.
        may_answer = self._keyring.switches and key_id is not None and len(data) > NOTICE_SIZE
        if may_answer and all(key.key_id != key_id for key in self._keyring.accepted(unix_now)):
            self.notify(source, now)
        return False

    def notify(self, address: Address, now: float) -> None:
        """Send a NOTICE message with the digest of this node's signed orders."""
        self._send(_HEAD.pack(EnrollmentMessageType.NOTICE, self._cookie(address), self._digest, 0), address, now)

    def knock(self, me: PeerId, name: str, now: float) -> None:
        """Ask each recently seen member to enroll this machine.

        Each member replies with a hash of its signed orders.
        """
        for address in self.doors(now):
            head = _HEAD.pack(EnrollmentMessageType.KNOCK, self._servers[address][0], self._digest, 0)
            self._send(head + me.public_key + name.encode()[:MAX_NAME], address, now)

    def doors(self, now: float) -> list[Address]:
        """Return the addresses of the members that recently responded to the enrollment protocol."""
        return [address for address, (_, heard) in self._servers.items() if now < heard + PENDING_TIMEOUT]

    def visitors(self, now: float) -> list[PendingMachine]:
        """Return the machines that recently requested enrollment from this node."""
        return [machine for machine in self._pending.values() if now < machine.knocked + PENDING_TIMEOUT]

    def datagrams_to_send(self) -> Iterator[tuple[bytes, Address]]:
        """Remove and yield each queued encrypted datagram, with its destination."""
        while self._out:
            yield self._out.popleft()

    def _receive(self, message: bytes, source: Address, now: float) -> None:
        if len(message) < _HEAD.size:
            raise ProtocolError(Drop.MALFORMED, "enrollment message")
        (kind, cookie, digest, number) = _HEAD.unpack_from(message)
        rest = message[_HEAD.size :]
        is_proven = hmac.compare_digest(cookie, self._cookie(source))
        if kind == EnrollmentMessageType.NOTICE:
            self._receive_notice(cookie, digest, source, now)
        elif kind == EnrollmentMessageType.PART and len(rest) > _TOTAL.size:
            self._receive_part((cookie, digest, number), rest, source, now)
        elif kind == EnrollmentMessageType.ASK:
            if is_proven and digest == self._digest:
                self._send_part(number, source, now)
            else:
                self.notify(source, now)
        elif kind == EnrollmentMessageType.KNOCK and len(rest) >= 32:
            if is_proven:
                machine = PendingMachine(PeerId(rest[:32]), plain_name(rest[32:].decode("latin-1")), source, now)
                _remember(self._pending, machine.peer, machine, MAX_REMEMBERED)
            self.notify(source, now)
        else:
            raise ProtocolError(Drop.MALFORMED, "enrollment message")

    def _send_part(self, number: int, client: Address, now: float) -> None:
        if not (_spend(self._to_one, client.host, now) and _spend(self._to_all, None, now)):
            raise ProtocolError(Drop.GREEDY, "enrollment orders")
        head = _HEAD.pack(EnrollmentMessageType.PART, self._cookie(client), self._digest, number)
        head += _TOTAL.pack(len(self._bundle))
        self._send(head + self._bundle[number * PART_SIZE : (number + 1) * PART_SIZE], client, now)

    def _receive_notice(self, cookie: bytes, digest: bytes, source: Address, now: float) -> None:
        _remember(self._servers, source, (cookie, now), MAX_SERVERS)
        if self._is_wanted(digest):
            transfer = self._transfers.get(source)
            if transfer is None or (transfer.cookie, transfer.digest) != (cookie, digest):
                transfer = _Transfer(cookie, digest)
            self._ask(transfer, source, now)

    def _is_wanted(self, digest: bytes) -> bool:
        return digest not in (self._digest, _digest(b"")) and digest not in self._known

    def _ask(self, transfer: _Transfer, server: Address, now: float) -> None:
        if server not in self._transfers and len(self._transfers) >= MAX_TRANSFERS:
            hosts = Counter(address.host for address in self._transfers)
            del self._transfers[max(self._transfers, key=lambda address: hosts[address.host])]
        _remember(self._transfers, server, transfer, MAX_TRANSFERS)
        self._send(_HEAD.pack(EnrollmentMessageType.ASK, *transfer.request), server, now)

    def _receive_part(self, head: tuple[bytes, bytes, int], rest: bytes, source: Address, now: float) -> None:
        (total,) = _TOTAL.unpack_from(rest)
        transfer = self._transfers.get(source)
        if transfer is None or head != transfer.request:
            return  # a duplicate response
        del self._transfers[source]
        if total > MAX_BUNDLE:
            raise ProtocolError(Drop.OVERSIZED, "enrollment orders")
        if not self._is_wanted(transfer.digest):  # already fetched from another member
            return
        transfer.received += rest[_TOTAL.size :]
        if len(transfer.received) < total:
            self._ask(transfer, source, now)
        else:
            self._finish(bytes(transfer.received), transfer.digest, source, now)

    def _finish(self, bundle: bytes, digest: bytes, source: Address, now: float) -> None:
        if _digest(bundle) != digest:  # otherwise an attacker could get the real digest marked as fetched
            raise ProtocolError(Drop.MALFORMED, "enrollment orders")
        if not _spend(self._bundles, source.host, now):
            raise ProtocolError(Drop.GREEDY, "enrollment orders")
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
    """Reduce a machine's self-reported name to the length and characters that a host name allows."""
    return re.sub(r"[^A-Za-z0-9._-]", "?", name[:MAX_NAME])


def _remember[Key, Value](table: dict[Key, Value], key: Key, value: Value, most: int) -> None:
    table.pop(key, None)
    table[key] = value
    if len(table) > most:
        del table[next(iter(table))]
