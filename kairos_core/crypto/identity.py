"""The identity of a node: an Ed25519 key, created once and kept. Its public half is the peer id."""

from __future__ import annotations

import hashlib
from functools import lru_cache

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from kairos_core.crypto.keyring import hkdf
from kairos_core.model import PeerId

_PRIME = 2**255 - 19


class Identity:
    """A node's private key, which signs messages and derives other keys. Its repr shows only the peer ID."""

    def __init__(self, seed: bytes) -> None:
        """Create the identity from a 32-byte Ed25519 seed (RFC 8032, section 5.1.5)."""
        self._seed = seed
        self.private_key = Ed25519PrivateKey.from_private_bytes(seed)
        self.peer_id = PeerId(self.private_key.public_key().public_bytes_raw())

    def __repr__(self) -> str:
        return f"Identity({self.peer_id})"

    @property
    def is_guessable(self) -> bool:
        """Whether the seed ends in NUL bytes, as that from a damaged file does. One random seed in 2^64 does too."""
        return self._seed.endswith(bytes(8))

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte Ed25519 signature."""
        return self.private_key.sign(message)

    def exchange_key(self, purpose: str) -> X25519PrivateKey:
        """Derive this node's X25519 key for a purpose (encrypting secrets, VPN). It is the same after a restart."""
        return X25519PrivateKey.from_private_bytes(hkdf(self._seed, b"", "x25519 " + purpose))

    def secret(self, purpose: str, salt: bytes = b"") -> bytes:
        """Derive a 32-byte secret for the given purpose. Only the holder of this private key can compute it."""
        return hkdf(self._seed, salt, "secret " + purpose)

    def recipient_key(self) -> X25519PrivateKey:
        """Return the X25519 private key that decrypts secrets sent to this node's peer ID; see `recipient_key_of`."""
        return X25519PrivateKey.from_private_bytes(hashlib.sha512(self._seed).digest()[:32])


def recipient_key_of(peer: PeerId) -> bytes:
    """Convert a peer ID to an X25519 public key, so that a secret can be encrypted for an offline or new machine.

    Source: RFC 7748, section 4.1: u = (1 + y) / (1 - y). An ID that is not a valid key may give a low-order point.
    """
    y = int.from_bytes(peer.public_key, "little") & ((1 << 255) - 1)
    return ((1 + y) * pow(1 - y, _PRIME - 2, _PRIME) % _PRIME).to_bytes(32, "little")


@lru_cache(maxsize=1024)
def _public_key(peer: PeerId) -> Ed25519PublicKey:
    return Ed25519PublicKey.from_public_bytes(peer.public_key)


def is_signed_by(peer: PeerId, message: bytes, signature: bytes) -> bool:
    """Return True if `signature` is the peer's signature of the message. Takes about 140 us."""
    try:
        _public_key(peer).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True
