"""The ciphers for data between Kairos nodes: AES-256-GCM and ChaCha20-Poly1305, with one key per direction. No I/O."""

from __future__ import annotations

from collections.abc import Callable

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import BLAKE2s
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

type Cipher = AESGCM | ChaCha20Poly1305
type Decrypt = Callable[[bytes | bytearray | memoryview, memoryview, None, memoryview], int]
"""The `decrypt_into` of a cipher. Arguments: nonce, ciphertext with tag, None, buffer for the plaintext."""


def derive_key(key: bytes, *, chacha: bool) -> bytes:
    """Derive the data encryption key for one direction of a session from WireGuard's transport key, `key`."""
    label = b"kairos records v2 " + (b"chacha20-poly1305" if chacha else b"aes-256-gcm")
    return HKDF(algorithm=BLAKE2s(32), length=32, salt=None, info=label).derive(key)


def derive_cipher(key: bytes, *, chacha: bool) -> Cipher:
    """Return the data cipher for one direction of a session. `key` is WireGuard's transport key for that direction."""
    return new_cipher(derive_key(key, chacha=chacha), chacha=chacha)


def new_cipher(derived: bytes, *, chacha: bool) -> Cipher:
    """Create a cipher from a key that `derive_key` returned."""
    return ChaCha20Poly1305(derived) if chacha else AESGCM(derived)
