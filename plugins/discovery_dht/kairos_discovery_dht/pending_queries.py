"""Tracks the DHT (KRPC) queries that await a reply, and learns this node's external address from replies. No I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from random import Random

from kairos_core import MAX_DATAGRAM, Address, ProtocolError
from kairos_discovery_dht.bencode import Value
from kairos_discovery_dht.drops import DhtDrop
from kairos_discovery_dht.krpc import Failure, Reply, encode_padded_query, encode_query
from kairos_discovery_dht.lookup import LOST
from kairos_discovery_dht.nat import AddressReports
from kairos_discovery_dht.rate_limit import DatagramLimiter

TO_ALL = 150
"""Queries per ten seconds to all hosts of a family. A higher value speeds up lookups if many nodes are dead."""


FULL_RATE_NODES = 3
"""Nodes behind one router that may each use their whole limit for a host. More nodes share that sum."""

MIN_TO_ONE = 2
"""The lowest limit for one host: a read and a write."""


@dataclass(frozen=True, slots=True)
class _Pending:
    address: Address
    until: float
    then: Callable[[Reply, float], None]
    method: bytes
    arguments: Mapping[bytes, Value]
    is_padded: bool = False


class PendingQueries:
    """Sends KRPC queries, and gives each reply to the callback of its query."""

    def __init__(self, me: bytes, random: Random, to_one: int) -> None:
        """`me` is this node's DHT ID. `to_one` is the maximum number of queries to one host in ten seconds."""
        self.me = me
        self.unsent: deque[tuple[bytes, Address]] = deque()
        """Datagrams to send; the driver removes them."""
        self.reports = AddressReports()
        """This node's external address, as the replying nodes report it (BEP 42)."""
        self._random = random
        self._waiting: dict[bytes, _Pending] = {}  # oldest first, since all have the same timeout
        self._limiter = DatagramLimiter(to_one, TO_ALL)
        self._to_one = to_one

    def share_limit(self, nodes: int) -> None:
        """Set the number of nodes, including this one, that a host sees at the same IP address."""
        share = max(MIN_TO_ONE, self._to_one * FULL_RATE_NODES // nodes)
        self._limiter.each = min(self._to_one, share)

    def ask(
        self,
        address: Address,
        method: bytes,
        arguments: Mapping[bytes, Value],
        now: float,
        then: Callable[[Reply, float], None] = lambda _, __: None,
    ) -> None:
        """Send a query, unless the rate limit is reached. The callback `then` receives the reply, if one arrives."""
        self._send(_Pending(address, now + LOST, then, method, arguments), now)

    def _send(self, query: _Pending, now: float) -> None:
        if not self._limiter.spend(query.address, now):
            return
        transaction = self._random.randbytes(4)
        self._waiting[transaction] = query
        if query.is_padded:
            datagram = encode_padded_query(transaction, self.me, query.method, query.arguments, MAX_DATAGRAM)
        else:
            datagram = encode_query(transaction, self.me, query.method, query.arguments)
        self.unsent.append((datagram, query.address))

    def receive(self, answer: Reply | Failure, source: Address, now: float) -> None:
        """Handle a reply or an error. Raises ProtocolError (dht_unasked) if it matches no pending query."""
        query = self._waiting.get(answer.transaction)
        if query is None or query.address != source:  # too late, or forged with a guessed transaction ID
            raise ProtocolError(DhtDrop.UNASKED)
        del self._waiting[answer.transaction]
        if isinstance(answer, Reply):
            if answer.seen is not None:
                self.reports.note(source.host, answer.seen)
            if answer.is_truncated and not query.is_padded:
                self._send(replace(query, until=now + LOST, is_padded=True), now)
            else:
                query.then(answer, now)

    def lost(self, now: float) -> Iterator[Address]:
        """Remove the queries that have timed out, and yield their nodes' addresses."""
        while self._waiting:
            transaction, query = next(iter(self._waiting.items()))
            if query.until > now:
                return
            del self._waiting[transaction]
            yield query.address
