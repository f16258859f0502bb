"""Derives the relay credentials from the network token: the network's signing key and the client IDs. No I/O."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from kairos_core import PeerId
from kairos_discovery_relay.frames import Hello, Purpose, encode_hello

MAX_CACHED = 4096
"""Maximum number of cached member IDs. Bounds memory use if there is a flood of peers."""


class Credentials:
    """The keys and IDs with which a client joins its network on a relay.

    Someone who lacks the token learns nothing from these values.
    """

    def __init__(self, secret: Callable[[str], bytes], me: PeerId) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(secret("relay room"))
        self._room = self._key.public_key().public_bytes_raw()
        self._numbering = secret("relay member")
        self._numbers: dict[PeerId, bytes] = {}
        self.me = self.number_of(me)

    def number_of(self, peer: PeerId) -> bytes:
        """Return the ID under which a peer is known on a relay."""
        number = self._numbers.get(peer)
        if number is None:
            number = hashlib.blake2b(peer.public_key, digest_size=8, key=self._numbering).digest()
            if len(self._numbers) < MAX_CACHED:
                self._numbers[peer] = number
        return number

    def hello(self, nonce: bytes, purpose: Purpose, receiver: bytes, call: bytes) -> bytes:
        """Return the hello message that answers a relay's challenge."""
        return encode_hello(Hello(purpose, self._room, self.me, receiver, call), nonce, self._key)
