"""Introduces two nodes to each other with datagrams only, before they have a stream.

A node knows a peer by its entry in `peers`. When a node discovers an address, it sends a hello: it pushes its own entry
there. The receiver stores the entry and pings the new node, which does not know the sender and answers WHO: an ACK that
requests the sender's entry. So three datagrams introduce both nodes. A stream needs a handshake and loses a second if
its first packet is lost, so it is used only for large ledgers. A peer whose ping arrives before its entry is introduced
in the same way.

This needs no extra trust: entries are signed, and a peer is alive only after it has answered a nonce. No response is
longer than its request, except the entry itself, which counts against the requester's budget (`dissemination`).
"""

from __future__ import annotations

from ipaddress import ip_address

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
from kairos_core.net.drops import Drop


class Introducer:
    """Introduces this node to other nodes by sending them its entry from the `peers` bucket."""

    def __init__(
        self, me: PeerId, ledger: Ledger, prober: FailureDetector, disseminator: Disseminator, send: Send
    ) -> None:
        self._me = me
        self._ledger = ledger
        self._detector = prober
        self._disseminator = disseminator
        self._send = send

    def hail(self, address: Address) -> None:
        """Introduce this node by sending its `peers` entry to an address."""
        own = self._ledger.held(PEERS, str(self._me))
        if own is not None and len(own.raw) <= MAX_PUSH:
            self._send(Push((own.raw,)), address)

    def receive_who(self, member: MemberState, asked: Who, source: Address, now: float) -> None:
        """Answer an identity request with this node's `peers` entry. Raises ProtocolError (replayed, greedy)."""
        self._detector.receive_ack(member, Ack(asked.nonce, asked.incarnation, asked.digest), source, now)
        own = self._ledger.held(PEERS, str(self._me))
        if own is not None:
            self._disseminator.give(member, [own], source, now)

    def receive_from_stranger(self, tag: bytes, message: Datagram, source: Address) -> Entry | None:
        """Answer a ping from an unknown node, or return the `peers` entry that the node sent. Raises ProtocolError."""
        match message:
            case Ping(nonce):
                self._send(Who(nonce, self._detector.incarnation, self._ledger.digest), source)
                return None
            case Push((raw,)):
                entry = decode_entry(raw, self._ledger.network)
                # An unknown node may push only its own entry; other entries are accepted only from known peers.
                if entry.bucket == PEERS and tag_of(entry.author, self._ledger.network) == tag:
                    return entry
        raise ProtocolError(Drop.UNKNOWN_SENDER)


def addresses_of(entry: Entry) -> list[Address]:
    """Return the valid `IP:PORT` addresses in a `peers` entry.

    Host names, scoped addresses (`%eth0`) and relayed addresses are dropped, so a member cannot make us resolve names
    or choose one of our interfaces.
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


def is_metered(entry: Entry) -> bool:
    """Return True if a `peers` entry says that its author is on a metered link."""
    content = entry.content
    return isinstance(content, dict) and content.get("metered") is True
