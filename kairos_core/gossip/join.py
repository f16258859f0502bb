"""Introduces two nodes to each other by datagrams alone, before any stream is open between them.

A node knows a peer by the peer's entry in `peers`. A node that discovers an address hails it: it pushes its own entry
there. The node at that address takes the entry and pings the newcomer. The newcomer does not know the sender and
answers WHO: an ACK that asks for the sender's entry in turn. So after three datagrams both know each other. A stream,
which must shake hands first and loses a second when its first packet is lost, is needed for large ledgers only. A peer
whose ping comes before its entry is introduced in the same way.

Nothing is believed that is not believed otherwise: entries are signed, and a peer lives once it has answered a nonce.
No answer is longer than the datagram that it answers, but for the entry itself: its bytes come out of the budget of the
peer that asked (`dissemination`).
"""

from __future__ import annotations

from ipaddress import ip_address

from kairos_core.drops import Drop
from kairos_core.errors import ProtocolError
from kairos_core.gossip.callbacks import Send
from kairos_core.gossip.dissemination import Disseminator
from kairos_core.gossip.failure_detector import FailureDetector
from kairos_core.gossip.membership import MAX_CANDIDATES, MemberState
from kairos_core.gossip.wire import MAX_PUSH, Ack, Datagram, Ping, Push, Who, tag_of
from kairos_core.ledger.buckets import PEERS
from kairos_core.ledger.entry import Entry, decode_entry
from kairos_core.ledger.ledger import Ledger
from kairos_core.model import Address, PeerId


class Introducer:
    """Makes this node known to others, by its entry in `peers`."""

    def __init__(
        self, me: PeerId, ledger: Ledger, prober: FailureDetector, disseminator: Disseminator, send: Send
    ) -> None:
        self._me, self._ledger, self._prober, self._disseminator, self._send = me, ledger, prober, disseminator, send

    def hail(self, address: Address) -> None:
        """Push this node's own `peers` entry to an address, for whatever node listens there."""
        own = self._ledger.held(PEERS, str(self._me))
        if own is not None and len(own.raw) <= MAX_PUSH:
            self._send(Push((own.raw,)), address)

    def receive_who(self, member: MemberState, asked: Who, source: Address, now: float) -> None:
        """Take a WHO, and send our `peers` entry to its sender. Raises ProtocolError (replayed, greedy)."""
        self._prober.receive_ack(member, Ack(asked.nonce, asked.incarnation, asked.digest), source, now)
        own = self._ledger.held(PEERS, str(self._me))
        if own is not None:
            self._disseminator.give(member, [own], source, now)

    def receive_from_stranger(self, tag: bytes, message: Datagram, source: Address) -> Entry | None:
        """Answer a stranger's ping; return the entry by which it introduces itself. Raises ProtocolError."""
        match message:
            case Ping(nonce):
                self._send(Who(nonce, self._prober.incarnation, self._ledger.digest), source)
                return None
            case Push((raw,)):
                entry = decode_entry(raw, self._ledger.network)
                # A stranger may push its own entry only; entries of others we take from peers that we know.
                if entry.bucket == PEERS and tag_of(entry.author, self._ledger.network) == tag:
                    return entry
        raise ProtocolError(Drop.UNKNOWN_SENDER)


def addresses_of(entry: Entry) -> list[Address]:
    """Return the addresses in a `peers` entry, without those that are no IP address with a port.

    So a member cannot make us resolve names, nor choose an interface of ours: a scope (`%eth0`) means nothing here, and
    neither does another machine's detour.
    """
    content = entry.content
    named = content.get("addresses") if isinstance(content, dict) else None
    found = []
    for text in named[:MAX_CANDIDATES] if isinstance(named, list) else ():
        try:
            address = Address.parse(str(text))
            ip = ip_address(address.host)
        except ValueError:
            continue
        if getattr(ip, "scope_id", None) is None and not address.is_detour:
            found.append(address)
    return found
