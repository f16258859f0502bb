"""The gossip state machine of one node. It takes datagrams, times and entries, and emits datagrams and events.

`Gossip` only dispatches messages: `dissemination` spreads new entries, `anti_entropy` repairs differences,
`failure_detector` and `membership` detect failures, and `join` introduces unknown nodes.

    receive_datagram(data, source)  ->  handle_timer()  ->  datagrams_to_send(), next_event(), next_timer()
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from random import Random

from kairos_core.crypto.identity import Identity
from kairos_core.crypto.keyring import Keyring
from kairos_core.crypto.seal import DatagramSeal, nonce_of
from kairos_core.errors import ProtocolError
from kairos_core.gossip.anti_entropy import AntiEntropy
from kairos_core.gossip.blocklist import Blocklist
from kairos_core.gossip.callbacks import ProbeCallbacks
from kairos_core.gossip.dissemination import Disseminator
from kairos_core.gossip.echo import EchoRequest
from kairos_core.gossip.failure_detector import FailureDetector
from kairos_core.gossip.join import Introducer, addresses_of, is_metered
from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.wire import (
    Ack,
    Bulk,
    Cells,
    Compare,
    Datagram,
    Have,
    Ping,
    Probe,
    Pull,
    Push,
    Reached,
    Updates,
    Who,
    decode_datagram,
    encode_datagram,
    tag_of,
)
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.entry import LEASE, SHORT_ID, SIGNATURE, Entry, entry_id
from kairos_core.ledger.ledger import Change, Ledger
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop

REPLAY_MEMORY = 4096
"""Nonces remembered in each of two generations. A datagram that is replayed later proves nothing anyway."""

FEW = 4
"""If a stream delivers at most this many new entries, they are pushed like those from datagrams. A new node brings a
few entries that all nodes need immediately. A higher limit pushes more unrequested entries."""

CORRUPTION_DROPS = frozenset(
    (Drop.TRUNCATED, Drop.OVERSIZED, Drop.MALFORMED, Drop.NOT_CANONICAL, Drop.BAD_SIGNATURE, Drop.FORGED_AUTHOR)
)
"""The drop reasons that indicate disk corruption in a saved entry, which was valid when it was saved."""

MAX_START = (1 << 32) - (1 << 24)
"""The greatest incarnation to start with: it leaves room to refute suspicions, whatever the clock says."""


@dataclass(frozen=True, slots=True)
class PeerAlive:
    peer: PeerId


@dataclass(frozen=True, slots=True)
class PeerDead:
    peer: PeerId


@dataclass(frozen=True, slots=True)
class SyncWanted:
    """An event that requests a sync over a stream, because a peer's ledger differs too much to sync by datagrams.

    `give` and `want` name entries by their short ids; where both are empty, the whole ledgers are compared.
    """

    peer: PeerId
    address: Address
    give: tuple[bytes, ...] = ()
    want: tuple[bytes, ...] = ()


Event = PeerAlive | PeerDead | SyncWanted | Change


class Gossip:
    """One node's part in the gossip network. Opens no socket, never waits, and reads no clock."""

    def __init__(
        self,
        identity: Identity,
        keyring: Keyring,
        ledger: Ledger,
        random: Random,
        find_detour: Callable[[PeerId], Address | None] = lambda _: None,
    ) -> None:
        self.identity = identity
        self.ledger = ledger
        self.drops = ledger.drops
        self._keyring = keyring
        self._random = random
        self._seal = DatagramSeal()
        self._epoch = (-1, 0)
        self._tag = tag_of(identity.peer_id, ledger.network)
        self._out: deque[tuple[bytes, Address]] = deque()
        self._events: deque[Event] = deque()
        self._nonces: tuple[set[bytes], set[bytes]] = (set(), set())
        self.membership = Membership(self._tag)
        self._detector = FailureDetector(
            self.membership, random, self._tag, self._probe_callbacks(find_detour), self.drops
        )
        self._disseminator = Disseminator(ledger, self.membership, self._detector, self._send, self._want_stream)
        self._anti_entropy = AntiEntropy(ledger, self._disseminator, self._tag, self._send, self._want_stream)
        self._blocklist = Blocklist()
        self.echoes: dict[int, EchoRequest] = {}  # by nonce
        self._banned: dict[bytes, PeerId] = {}  # by tag
        self._unlisted: dict[PeerId, float] = {}  # since when each peer has been dead without an entry (Unix time)
        self._introducer = Introducer(identity.peer_id, ledger, self._detector, self._disseminator, self._send)
        ledger.changed = self._events.append

    def _probe_callbacks(self, find_detour: Callable[[PeerId], Address | None]) -> ProbeCallbacks:
        return ProbeCallbacks(
            send=self._send,
            lived=lambda member: self._events.append(PeerAlive(member.peer)),
            died=lambda member: self._events.append(PeerDead(member.peer)),
            call=self._call,
            digest=lambda: self.ledger.digest,
            find_detour=find_detour,
            addresses=self._addresses,
        )

    # -- inputs -------------------------------------------------------------------------------------------------

    def receive_datagram(self, data: bytes, source: Address, now: float, unix_now: float) -> None:
        """Handle a datagram from the transport. Never raises: an invalid one is counted in `drops`."""
        self._use_keys(unix_now)
        try:
            plaintext = self._seal.open(data)
            self._check_replay(nonce_of(data))
            tag, message = decode_datagram(plaintext)
            if tag == self._tag:
                if isinstance(message, Push):  # it may come from a clone of this machine, which must be detected
                    self._merge_pushed(message.entries, self.identity.peer_id, source, now, unix_now)
                raise ProtocolError(Drop.LOOPED)
            if tag in self._banned:
                raise ProtocolError(Drop.REVOKED)
            member = self.membership.by_tag(tag)
            if member is None:
                self._receive_from_unknown(tag, message, source, now, unix_now)
            elif isinstance(message, Push):
                self._detector.receive_push(member, source, now)
                self._merge_pushed(message.entries, member.peer, source, now, unix_now)
            elif isinstance(message, Ack | Reached) and message.nonce in self.echoes:
                if reply := self.echoes[message.nonce].reply(member, message, source, now):
                    self.echoes.pop(message.nonce).on_reply(reply)
            else:
                self._receive(member, message, source, now)
        except ProtocolError as error:
            self.drops[error.drop] += 1

    def _receive_from_unknown(
        self, tag: bytes, message: Datagram, source: Address, now: float, unix_now: float
    ) -> None:
        entry = self._introducer.receive_from_stranger(tag, message, source)
        if entry is not None:
            self._merge_pushed((entry.raw,), entry.author, source, now, unix_now)
            member = self.membership.by_tag(tag)
            if member is not None:
                member.prefer(source, now)  # the addresses in its entry may be unreachable from here
                self._disseminator.newcomers.add(member, now)

    def _check_replay(self, nonce: bytes) -> None:
        recent, old = self._nonces
        if nonce in recent or nonce in old:
            raise ProtocolError(Drop.REPLAYED)
        if len(recent) >= REPLAY_MEMORY:
            # Two sets bound the memory, and still hold at least the last REPLAY_MEMORY nonces.
            recent, old = set(), recent
        recent.add(nonce)
        self._nonces = (recent, old)

    def _receive(self, member: MemberState, message: Datagram, source: Address, now: float) -> None:
        match message:
            case Ping():
                self._detector.receive_ping(member, message, source, now)
            case Ack():
                self._detector.receive_ack(member, message, source, now)
                self._anti_entropy.compare(member, message.digest, source, now)
            case Who():
                self._introducer.receive_who(member, message, source, now)
                self._anti_entropy.compare(member, message.digest, source, now)
            case Have(ids):
                self._disseminator.ask(ids, source, now)
            case Pull(ids):
                self._disseminator.receive_pull(member, ids, source, now)
            case Bulk(ids):
                self._disseminator.receive_bulk(member, ids, source, now)
            case Compare():
                self._anti_entropy.receive_compare(member, message, source, now)
            case Cells():
                self._anti_entropy.receive_cells(member, message, now)
            case Updates(updates):
                self._detector.receive_updates(updates, now)
            case Probe():
                self._detector.receive_probe(message, source, now)
            case Reached():
                self._detector.receive_reached(message, now, member)

    def _merge_pushed(
        self, raws: Iterable[bytes], sender: PeerId, source: Address, now: float, unix_now: float
    ) -> None:
        for raw in raws:
            if self._blocklist.has(source, now):
                raise ProtocolError(Drop.SHUNNED)
            short_id = entry_id(raw[:-SIGNATURE], self.ledger.network)[:SHORT_ID]
            if self.ledger.knows(short_id):  # most of them: not worth decoding
                continue
            is_asked = self._disseminator.is_asked(short_id, now)
            change = self._merge(raw, unix_now, lambda: self._blocklist.blame(source, now), is_asked=is_asked)
            if change is not None:
                self._changed(change, sender, now)
                self._disseminator.disseminate(change.entry, sender, now)

    def take_entries(self, raws: Iterable[bytes], now: float, unix_now: float, *, sender: PeerId) -> None:
        """Merge entries that arrived over a stream, and announce the new ones."""
        self._use_keys(unix_now)
        self.heard(sender, now)
        merged = []
        for raw in raws:
            if self.is_shunned(sender, now):
                self.drops[Drop.SHUNNED] += 1
            elif change := self._merge(raw, unix_now, lambda: self._blocklist.blame(sender, now)):
                merged.append(change)
        for change in merged:
            self._changed(change, sender, now)
        if len(merged) <= FEW:
            for change in merged:
                self._disseminator.disseminate(change.entry, sender, now)
        else:
            self._anti_entropy.filled(now)
            self._disseminator.announce([change.entry for change in merged], sender, now)

    def ban(self, peers: Collection[PeerId]) -> None:
        """Forget revoked peers and refuse their traffic.

        Their ledger entries are kept, so that all nodes still compute the same ledger checksum.
        """
        self._banned = {tag_of(peer, self.ledger.network): peer for peer in peers}
        for peer in peers:
            self._forget(peer)

    def is_shunned(self, peer: PeerId, now: float) -> bool:
        """Return True if a peer is revoked or blocklisted for forged entries, so its streams are refused."""
        return self._blocklist.has(peer, now) or peer in self._banned.values()

    def restore(self, raws: Collection[bytes], now: float, unix_now: float) -> int:
        """Load the entries saved on this machine without forwarding them; return how many are corrupted."""
        self._use_keys(unix_now)
        corrupted = 0
        saved = set(raws)
        self.ledger.changed = lambda change: None if change.entry.raw in saved else self._events.append(change)
        for raw in raws:
            try:
                change = self.ledger.take(raw, unix_now, is_ours=True)
            except ProtocolError as error:
                if error.drop in CORRUPTION_DROPS:
                    corrupted += 1
                else:
                    self.drops[error.drop] += 1
                continue
            if change is not None:
                self._learn_member(change.entry, now)
        self.ledger.changed = self._events.append
        return corrupted

    def _merge(
        self, raw: bytes, unix_now: float, blame: Callable[[], None] = lambda: None, *, is_asked: bool = True
    ) -> Change | None:
        try:
            return self.ledger.take(raw, unix_now, is_asked=is_asked)
        except ProtocolError as error:
            self.drops[error.drop] += 1
            if error.drop == Drop.BAD_SIGNATURE:
                blame()
            return None

    def expire(self, unix_now: float) -> list[Entry]:
        """Remove and return expired ledger entries. Also forget silent peers whose `peers` entry has expired."""
        over = self.ledger.expire(unix_now)
        for entry in over:
            member = self.membership.members.get(entry.author) if entry.bucket == PEERS else None
            if member is not None and not member.alive:
                self._forget(entry.author)
        self._forget_unlisted(unix_now)
        return over

    def _forget_unlisted(self, unix_now: float) -> None:
        """Forget the dead peers whose `peers` entry never came, or expired while they still counted as alive.

        They get as long as an entry would have lasted. After a long suspend this is true of all peers, and the node
        must keep probing them until its network is back.
        """
        unlisted = (peer for peer in self.membership.dead if self.ledger.held(PEERS, str(peer)) is None)
        self._unlisted = {peer: min(unix_now, self._unlisted.get(peer, unix_now)) for peer in unlisted}
        for peer, since in self._unlisted.items():
            if unix_now - since >= LEASE:
                self._forget(peer)

    def write(self, entry: Entry, now: float, unix_now: float) -> Change:
        """Sign, store and spread an entry of this node. Raises ValueError (see Ledger.write)."""
        self._use_keys(unix_now)
        change = self.ledger.write(self.identity, entry, unix_now)
        self._changed(change, None, now)
        self._disseminator.disseminate(change.entry, None, now)
        return change

    def hail(self, address: Address, unix_now: float) -> None:
        """Send a hello datagram to an address that a discovery plugin has found."""
        self._use_keys(unix_now)
        self._introducer.hail(address)

    def push(self, entry: Entry, address: Address, unix_now: float) -> None:
        """Send one small entry to an address."""
        self._use_keys(unix_now)
        self._send(Push((entry.raw,)), address)

    def send_echo(self, request: EchoRequest, unix_now: float) -> int:
        """Send a ping for `kairos ping`, and return its nonce. After a timeout, the caller deletes it from `echoes`."""
        self._use_keys(unix_now)
        nonce = self._random.getrandbits(32)
        self.echoes[nonce] = request
        if request.helper is None:
            self._detector.ping(request.target, nonce)
        elif request.helper.address is not None:
            self._send(Probe(nonce, request.target.tag), request.helper.address)
        return nonce

    def met(self, peer: PeerId, address: Address | None, now: float) -> None:
        """Mark a peer as alive after an authenticated stream was established.

        `address` is where it listens, or None if that is unknown because the stream is relayed.
        """
        if peer != self.identity.peer_id and peer not in self._banned.values():
            known = [address] if address is not None else []
            member, _ = self.membership.add(peer, tag_of(peer, self.ledger.network), known)
            if not member.alive:
                self._disseminator.newcomers.add(member, now)
            is_relayed = member.address is not None and member.address.is_detour  # a stream says nothing about UDP
            self._detector.saw(member, None if is_relayed else address, now)

    def met_through(self, peer: PeerId, relay: Address) -> None:
        """Record that the member at `relay` has relayed a stream with a peer, so that it is asked first next time."""
        member = self.membership.members.get(peer)
        if member is not None:
            direct = (each for each in self.membership.alive() if each is not member and each.witness is None)
            member.witness = next((each for each in direct if each.address == relay), member.witness)

    def reached_through(self, peer: PeerId, helper: MemberState, now: float) -> None:
        """Mark a peer as alive after it has answered an echo request through `helper`."""
        member = self.membership.members.get(peer)
        if member is not None and not member.alive:
            member.witness = helper
            self._detector.saw(member, None, now)

    def probe_now(self, member: MemberState, now: float) -> None:
        """Probe a member before its turn, because what this node knows about it may be outdated."""
        self._detector.begin(member, now)

    def heard(self, peer: PeerId, now: float) -> None:
        """Record that a live peer has just sent a message on an authenticated stream."""
        member = self.membership.members.get(peer)
        if member is not None and member.alive:
            self._detector.saw(member, None, now)

    def synced(self, peer: PeerId, now: float) -> None:
        """Resume anti-entropy after a sync with a peer has finished."""
        self._anti_entropy.synced()

    # -- time -------------------------------------------------------------------------------------------------

    def handle_timer(self, now: float, unix_now: float) -> None:
        """Run all due timers: probes, probe timeouts, delayed announcements and comparison retries."""
        self._use_keys(unix_now)
        self._detector.handle_timer(now, unix_now)
        self._disseminator.handle_timer(now)
        self._anti_entropy.handle_timer(now)

    def next_timer(self) -> float:
        """Return when `handle_timer` should be called next (monotonic seconds)."""
        return min(self._detector.next_timer(), self._disseminator.next_timer(), self._anti_entropy.next_timer())

    # -- outputs ----------------------------------------------------------------------------------------------

    def datagrams_to_send(self) -> Iterable[tuple[bytes, Address]]:
        """Remove and yield each queued encrypted datagram, with its destination."""
        self._disseminator.push_new()
        while self._out:
            yield self._out.popleft()

    def next_event(self) -> Event | None:
        """Return the next event, None when there is none."""
        return self._events.popleft() if self._events else None

    def _use_keys(self, unix_now: float) -> None:
        """Switch to the current encryption keys. Every public method that may send a datagram calls this first."""
        epoch = (self._keyring.epoch(unix_now), self._keyring.switches)
        if epoch != self._epoch:
            self._seal.use(self._keyring.accepted(unix_now))
            self._epoch = epoch
        if not self._detector.incarnation:  # by the clock, so that a restart refutes older updates
            self._detector.incarnation = max(1, min(int(unix_now), MAX_START))

    def _send(self, message: Datagram, destination: Address) -> None:
        nonce = self._random.randbytes(12)
        self._out.append((self._seal.seal(encode_datagram(self._tag, message), nonce), destination))

    # -- ledger changes -----------------------------------------------------------------------------------------

    def _changed(self, change: Change, sender: PeerId | None, now: float) -> None:
        self._anti_entropy.changed(sender, now)
        self._learn_member(change.entry, now)

    def _learn_member(self, entry: Entry, now: float) -> None:
        if entry.bucket != PEERS:
            return
        if entry.author == self.identity.peer_id:
            self.membership.is_metered = is_metered(entry)
            return
        if entry.is_deleted or entry.author in self._banned.values():
            self._forget(entry.author)
            return
        tag = tag_of(entry.author, self.ledger.network)
        ours = self._addresses()  # in two sites, the same address may be in each LAN
        addresses = [address for address in addresses_of(entry) if address not in ours]
        member, is_new = self.membership.add(entry.author, tag, ())
        member.use_published(addresses)
        member.is_metered = is_metered(entry)
        if is_new:
            self._detector.begin(member, now)

    def _forget(self, peer: PeerId) -> None:
        self.membership.forget(peer)
        self._anti_entropy.forget(peer)

    def _addresses(self) -> Collection[Address]:
        """Return the addresses that this node has published."""
        own = self.ledger.held(PEERS, str(self.identity.peer_id))
        return addresses_of(own) if own is not None else ()

    def _call(self, member: MemberState) -> None:
        if member.address is not None:
            self._events.append(SyncWanted(member.peer, member.address))

    def _want_stream(self, member: MemberState, to: Address, give: Sequence[bytes], want: Sequence[bytes]) -> None:
        self._events.append(SyncWanted(member.peer, to, tuple(give), tuple(want)))
