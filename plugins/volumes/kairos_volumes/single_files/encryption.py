"""Decrypts and decompresses the parts of a restic repository. No I/O. These functions raise ValueError for bad data.

Source: restic's manual, "References", "Keys, Encryption and MAC" and "Unpacked Data Format".
"""

from __future__ import annotations

import json
from base64 import b64decode
from compression import zstd
from dataclasses import dataclass
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt
from cryptography.hazmat.primitives.poly1305 import Poly1305

MAX_PLAIN = 1 << 28
"""Bytes of a decompressed part. The largest are the lists of directories, with about 400 bytes for each entry."""

MAX_SCRYPT_MEMORY = 1 << 28
"""Bytes that deriving a key may need. restic chooses up to 60 MiB."""

MAX_SCRYPT_WORK = 1 << 26
"""The product of scrypt's parameters. restic aims at half a second, which is about a fortieth of this."""

OVERHEAD = 32
"""Bytes that encryption adds: a nonce and a MAC."""

_BLOCK = 16
_COMPRESSED = b"\2"


@dataclass(frozen=True, slots=True, repr=False)
class Key:
    """A key for AES-256 in counter mode, and the two halves of a key for Poly1305-AES."""

    cipher: bytes
    mac_k: bytes
    mac_r: bytes

    def decrypt(self, data: bytes) -> bytes:
        """Verify and decrypt `NONCE CIPHERTEXT MAC`."""
        if len(data) < OVERHEAD:
            raise ValueError("an encrypted part is too short")
        nonce = data[:_BLOCK]
        ciphertext = data[_BLOCK:-_BLOCK]
        # The first block of the key stream is the encrypted nonce, which Poly1305-AES adds to its hash.
        pad = _counter_mode(self.mac_k, nonce, bytes(_BLOCK))
        try:
            Poly1305.verify_tag(self.mac_r + pad, ciphertext, data[-_BLOCK:])
        except InvalidSignature:
            raise ValueError("an encrypted part fails its authentication") from None
        return _counter_mode(self.cipher, nonce, ciphertext)

    def read_json(self, data: bytes) -> Any:
        """Decrypt an index or a snapshot."""
        plain = self.decrypt(data)
        return json.loads(decompress(plain[1:]) if plain.startswith(_COMPRESSED) else plain)


def master_key(key_file: bytes, password: bytes) -> Key:
    """Return the repository's key from a file in `keys/`."""
    content = json.loads(key_file)
    cost, block_size, rounds = (int(content[name]) for name in ("N", "r", "p"))
    if 128 * block_size * (cost + rounds) > MAX_SCRYPT_MEMORY or cost * block_size * rounds > MAX_SCRYPT_WORK:
        raise ValueError("its key would need too much time or memory")
    derived = Scrypt(b64decode(content["salt"]), 64, cost, block_size, rounds).derive(password)
    master = json.loads(Key(derived[:32], derived[32:48], derived[48:]).decrypt(b64decode(content["data"])))
    return Key(b64decode(master["encrypt"]), b64decode(master["mac"]["k"]), b64decode(master["mac"]["r"]))


def decompress(data: bytes) -> bytes:
    """Decompress one Zstandard frame."""
    decompressor = zstd.ZstdDecompressor()
    try:
        plain: bytes = decompressor.decompress(data, MAX_PLAIN)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None
    if not decompressor.eof:
        raise ValueError("a compressed part is too large, or incomplete")
    return plain


def _counter_mode(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).decryptor().update(data)
