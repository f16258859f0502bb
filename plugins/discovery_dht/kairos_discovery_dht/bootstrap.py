"""The DHT node that `kairos relay` runs. It needs no token, stores items, and reports each client's address."""

from __future__ import annotations

import secrets

from kairos_core import Address, ProtocolError
from kairos_discovery_dht.drops import DhtDrop
from kairos_discovery_dht.krpc import ID, Query, decode_message
from kairos_discovery_dht.rate_limit import ANSWERS, ANSWERS_TO_ONE, DatagramLimiter
from kairos_discovery_dht.storage import Storage


class BootstrapNode:
    """A DHT node that only answers queries. It names no other DHT nodes; clients list those in `p2p.bootstrap`."""

    def __init__(self) -> None:
        self._storage = Storage(secrets.token_bytes(ID), secrets.token_bytes(32), closest=lambda _target: ())
        self._answers = DatagramLimiter(ANSWERS_TO_ONE, ANSWERS)

    def answer(self, data: bytes, source: Address, now: float) -> bytes:
        """Return the reply to a DHT query. Raises ProtocolError (with a `DhtDrop` reason) to drop the datagram."""
        message = decode_message(data)
        if not isinstance(message, Query):
            raise ProtocolError(DhtDrop.UNASKED)
        if not self._answers.spend(source, now):
            raise ProtocolError(DhtDrop.FLOODED)
        return self._storage.answer(message, source, now)
