"""Validates a peer's source address: the peer must echo a connection ID that was sent to that address.

An ID contains a keyed hash of the address, like TCP's SYN cookies (RFC 4987, 3.6) and QUIC's Retry (RFC 9000, 8.1).
Until the peer returns it, no state is stored for the peer, and no reply is larger than its request.
"""

from __future__ import annotations

import hashlib
import hmac

from kairos_core import Address
from kairos_transport_tls.reliable_udp.wire import ID

NONCE = 8
"""Bytes of a connection ID that the client chooses; the rest is the keyed hash."""

VALID_FOR = 15.0
"""A connection ID can open a connection for at least this many seconds, and at most twice as many."""


class AddressValidator:
    """Issues and verifies the IDs of inbound connections. `secret` has 16 bytes."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret

    def prove(self, name: bytes, source: Address, now: float) -> bytes:
        """Issue a connection ID that is valid only for the client's source address.

        `name` starts with the nonce from the client's request.
        """
        return self._make(name[:NONCE], source, int(now / VALID_FOR))

    def is_proof(self, name: bytes, source: Address, now: float) -> bool:
        """Return True if this connection ID was recently issued for this address."""
        period = int(now / VALID_FOR)
        return any(hmac.compare_digest(name, self._make(name[:NONCE], source, each)) for each in (period, period - 1))

    def _make(self, nonce: bytes, source: Address, period: int) -> bytes:
        text = nonce + f"{period} {source}".encode()
        return nonce + hashlib.blake2s(text, key=self._secret, digest_size=ID - NONCE).digest()
