"""One side of a ledger sync: two peers greet each other (HELLO), then exchange entries until their ledgers match."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from kairos_core.errors import ProtocolError
from kairos_core.gossip import stream_sync
from kairos_core.gossip.wire import Done, Entries, Hello, Message
from kairos_core.model import Address, PeerId
from kairos_core.net.drops import Drop
from kairos_core.node.dialer import WHOLE, SyncRequest
from kairos_core.node.replica import Replica

OFFERED_UNASKED = 512
"""Up to this many entries, every new session does a full sync: 4 kB of IDs is cheaper than waiting. With more entries
only the first session does, and digests show whether another is needed."""

TAKEN_AT_ONCE = 32
"""Entries verified per event loop iteration: 5 ms. A higher value lets a large sync delay the answers to probes."""


class SyncSession:
    """Handles the messages of one authenticated peer, and yields the responses. A ProtocolError ends the session."""

    def __init__(self, replica: Replica, peer: PeerId) -> None:
        self.is_over = False
        self._replica = replica
        self._peer = peer
        self._asked: set[type[Message]] = set()
        self._has_request = False

    def hello(self, port: int) -> Hello:
        """Return the HELLO message that starts a session. Raises ProtocolError for a revoked or blocklisted peer."""
        self._check_not_blocked()
        return Hello(port, self._replica.clock.own_ms())

    def receive_hello(self, message: Message, locate: Callable[[int], Address | None]) -> None:
        """Handle the peer's HELLO message. Raises ProtocolError.

        The callback `locate` returns the peer's address for the port that the message gives.
        """
        if not isinstance(message, Hello):
            raise ProtocolError(Drop.BAD_HELLO)
        self._replica.greeted(self._peer, message.unix_ms, locate(message.port))

    def choose(self, errand: SyncRequest | None) -> SyncRequest | None:
        """Decide which ledger entries to sync, given the request that opened this connection. None means no sync."""
        if errand is None and (len(self._replica.ledger) <= OFFERED_UNASKED or not self._replica.is_introduced):
            return WHOLE
        return errand

    def begin(self, errand: SyncRequest | None) -> Iterator[Message]:
        """Yield the messages that start a sync after the HELLOs, for the sync request that `choose` returned."""
        if errand is None:
            self.is_over = True
            yield Done()
        elif errand == WHOLE:
            yield stream_sync.offer(self._replica.ledger)
        else:
            self._has_request = True
            yield from stream_sync.settle(self._replica.ledger, errand.give, errand.want)

    def receive(self, message: Message) -> Iterator[Message | None]:
        """Yield the responses to a message. A yielded None lets other tasks run. Raises ProtocolError."""
        replica = self._replica
        replica.gossip.heard(self._peer, replica.now)
        if isinstance(message, Entries):
            for at in range(0, len(message.entries), TAKEN_AT_ONCE):
                replica.take_entries(message.entries[at : at + TAKEN_AT_ONCE], self._peer)
                self._check_not_blocked()
                yield None
        elif type(message) in self._asked:  # each is answered with up to the whole ledger
            raise ProtocolError(
                Drop.MALFORMED, "the peer repeated its OFFER or WANT message in one ledger synchronization"
            )
        else:
            self._asked.add(type(message))
        response: Message | None = None
        for response in stream_sync.answer(replica.ledger, message):
            yield response
        self.is_over = isinstance(message, Done) or isinstance(response, Done)
        if self.is_over and (self._has_request or self._asked - {Done}):  # a session may consist of the hello only
            replica.synced(self._peer)

    def _check_not_blocked(self) -> None:
        if self._replica.gossip.is_shunned(self._peer, self._replica.now):
            raise ProtocolError(Drop.SHUNNED, "stream")
