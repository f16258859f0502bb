"""Ids that prove that a peer receives at the address which it sends from.

An id holds a keyed hash of the address, as the SYN cookies of TCP (RFC 4987, 3.6) and the Retry of QUIC (RFC 9000, 8.1)
do. Before a peer has come back with it, nothing is kept for the peer, and no answer is larger than its question.
"""

from __future__ import annotations

import hashlib
import hmac

from kairos_core import Address
from kairos_transport_tls.reliable_udp.wire import ID

NONCE = 8
"""Bytes of an id that the opener chooses; the rest is the proof."""

VALID_FOR = 15.0
"""Seconds for which a pipe can be opened with an id, to twice as many."""


class Proofs:
    """Makes and checks the ids of pipes that peers open. Takes the node's secret, of 16 bytes."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret

    def prove(self, name: bytes, source: Address, now: float) -> bytes:
        """Return the whole id for a peer's question, which holds the opener's part."""
        return self._make(name[:NONCE], source, int(now / VALID_FOR))

    def is_proof(self, name: bytes, source: Address, now: float) -> bool:
        """Say whether this id was made for this address, and lately."""
        period = int(now / VALID_FOR)
        return any(hmac.compare_digest(name, self._make(name[:NONCE], source, each)) for each in (period, period - 1))

    def _make(self, nonce: bytes, source: Address, period: int) -> bytes:
        text = nonce + f"{period} {source}".encode()
        return nonce + hashlib.blake2s(text, key=self._secret, digest_size=ID - NONCE).digest()
