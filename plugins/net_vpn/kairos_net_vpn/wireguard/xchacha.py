"""XChaCha20-Poly1305, the cipher of WireGuard's cookie replies. The library `cryptography` does not have it.

Source: draft-irtf-cfrg-xchacha-03; RFC 8439.
"""

from __future__ import annotations

import struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.ciphers.algorithms import ChaCha20

from kairos_net_vpn.records.drops import Refused, VpnDrop

NONCE_SIZE = 24
_SIGMA = struct.unpack("<4I", b"expand 32-byte k")
_WORDS = struct.Struct("<16I")
_SUBKEY = struct.Struct("<8I")


def hchacha20(key: bytes, nonce: bytes) -> bytes:
    """Derive the HChaCha20 subkey from a 32-byte key and the first 16 bytes of a nonce.

    Source: the XChaCha draft, section 2.2.

    The subkey is eight words of ChaCha20's state after its rounds. A keystream block is that state plus the initial
    state, whose words at these eight places are known (constant and nonce). So one block of the library's ChaCha20 and
    eight subtractions give the subkey: in 6 us, instead of 100 for the rounds in Python.
    """
    block = Cipher(ChaCha20(key, nonce), mode=None).encryptor().update(bytes(64))
    words = _WORDS.unpack(block)
    initial = (*_SIGMA, *struct.unpack("<4I", nonce))
    mixed = (*words[:4], *words[12:])
    return _SUBKEY.pack(*((word - start) & 0xFFFFFFFF for word, start in zip(mixed, initial, strict=True)))


class CountingCipher:
    """Encrypts many messages with one key. The nonce starts at `first` (24 random bytes) and increases each time.

    All nonces have the same first 16 bytes, and so one subkey, which is computed once: 3 us for a plaintext instead of
    15. No nonce repeats within 2**64 plaintexts. Two instances share nonces with a probability of 2**-128.
    """

    __slots__ = ("_cipher", "_number", "_start")

    def __init__(self, key: bytes, first: bytes) -> None:
        self._start = first[:16]
        self._number = int.from_bytes(first[16:])
        self._cipher = ChaCha20Poly1305(hchacha20(key, self._start))

    def seal(self, plaintext: bytes, associated: bytes) -> tuple[bytes, bytes]:
        """Encrypt a plaintext. Return the nonce, and the ciphertext with a tag that also covers `associated`."""
        number = self._number.to_bytes(8)
        self._number = (self._number + 1) & 0xFFFFFFFFFFFFFFFF
        return self._start + number, self._cipher.encrypt(bytes(4) + number, plaintext, associated)


def open_sealed(key: bytes, nonce: bytes, ciphertext: bytes, associated: bytes) -> bytes:
    """Decrypt a ciphertext with its tag; return the plaintext. Raises Refused (unseal)."""
    try:
        return ChaCha20Poly1305(hchacha20(key, nonce[:16])).decrypt(bytes(4) + nonce[16:], ciphertext, associated)
    except InvalidTag:
        raise Refused(VpnDrop.UNSEAL) from None
