"""Encrypts ("seals") datagrams for all members of the network, and secrets for specific peers.

A datagram is `version u8 | key id u32 | nonce 12 B | AES-256-GCM ciphertext | tag 16 B`, big endian; the first five
bytes are authenticated too. The nonce is random instead of a counter, because all members share the key.

A sealed secret has one wrapped key per recipient (ephemeral X25519, HKDF, AES-256-GCM), so only the recipients can
decrypt it, each with its own exchange key.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from kairos_core.crypto.identity import Identity, recipient_key_of
from kairos_core.crypto.keyring import NetworkKey, hkdf
from kairos_core.errors import ProtocolError
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop

VERSION = 1
_HEAD = struct.Struct("!BI")
NONCE = 12
SEAL_OVERHEAD = _HEAD.size + NONCE + 16
"""Bytes that encryption adds to a datagram: 33."""


class DatagramSeal:
    """Encrypts and decrypts datagrams with the network keys that are currently accepted."""

    def __init__(self) -> None:
        self._ciphers: dict[int, AESGCM] = {}
        self._current = 0
        self._labels: tuple[str, ...] = ()
        self._keys: Sequence[NetworkKey] = ()

    def use(self, keys: Sequence[NetworkKey]) -> None:
        """Set the keys accepted for decryption. The first key also encrypts. Fast if the keys are unchanged."""
        if keys is self._keys:
            return
        self._keys = keys
        labels = tuple(key.label for key in keys)
        if labels != self._labels:
            self._ciphers = {key.key_id: AESGCM(key.derive("datagram")) for key in keys}
            self._current = keys[0].key_id
            self._labels = labels

    def seal(self, plaintext: bytes, nonce: bytes) -> bytes:
        """Encrypt a datagram with the current key. `nonce` is 12 random bytes, never used twice."""
        head = _HEAD.pack(VERSION, self._current)
        return head + nonce + self._ciphers[self._current].encrypt(nonce, plaintext, head)

    def open(self, datagram: bytes) -> bytes:
        """Decrypt a datagram to its plaintext. Raises ProtocolError (truncated, version, unknown_key, unseal)."""
        if len(datagram) <= SEAL_OVERHEAD:
            raise ProtocolError(Drop.TRUNCATED)
        version, key_id = _HEAD.unpack_from(datagram)
        if version != VERSION:
            raise ProtocolError(Drop.VERSION, str(version))
        cipher = self._ciphers.get(key_id)
        if cipher is None:
            raise ProtocolError(Drop.UNKNOWN_KEY)
        nonce = datagram[_HEAD.size : _HEAD.size + NONCE]
        try:
            return cipher.decrypt(nonce, datagram[_HEAD.size + NONCE :], datagram[: _HEAD.size])
        except InvalidTag:
            raise ProtocolError(Drop.UNSEAL) from None


def key_id_of(datagram: bytes) -> int | None:
    """Return the key ID in a datagram's header; None if the bytes are not a sealed datagram."""
    return _HEAD.unpack_from(datagram)[1] if len(datagram) > SEAL_OVERHEAD and datagram[0] == VERSION else None


def nonce_of(datagram: bytes) -> bytes:
    """Return the nonce of a sealed datagram, which is used to detect replays."""
    return datagram[_HEAD.size : _HEAD.size + NONCE]


def seal_to(recipients: Mapping[str, bytes], plaintext: bytes, context: bytes, random: bytes) -> dict[str, object]:
    """Encrypt a secret for the given peers. `recipients` maps each name to a 32-byte X25519 public key.

    `context` binds the secret to its ledger key, so it cannot be copied to another. `random` is 64 fresh
    random bytes. Returns `{"to": {name: wrapped key}, "by": ephemeral public key, "text": ciphertext}`.
    """
    ephemeral = X25519PrivateKey.from_private_bytes(random[:32])
    content_key = random[32:64]
    public = ephemeral.public_key().public_bytes_raw()
    wrapped = {
        name: _wrapping(ephemeral, key, public, key, context).encrypt(bytes(12), content_key, None)
        for name, key in sorted(recipients.items())
    }
    # The content key and each wrapping key are used once, so a nonce of zeros is sound.
    return {"to": wrapped, "by": public, "text": AESGCM(content_key).encrypt(bytes(12), plaintext, context)}


@lru_cache(maxsize=4096)
def is_exchange_key(public_key: bytes) -> bool:
    """Return True if an X25519 key is usable for encryption: not of low order (RFC 7748, section 6.1)."""
    try:
        _throwaway_key().exchange(X25519PublicKey.from_public_bytes(public_key))
    except ValueError:
        return False
    return True


@cache
def _throwaway_key() -> X25519PrivateKey:
    """Return a dummy private key, which is used only to validate public keys.

    The key is created on first use, because creating it makes the crypto library load another 1.5 MB.
    """
    return X25519PrivateKey.from_private_bytes(bytes(range(32)))


def open_sealed(name: str, key: X25519PrivateKey, sealed: Mapping[str, object], context: bytes) -> bytes | None:
    """Decrypt a secret as the recipient `name`; return None if `name` is not a recipient.

    Raises ProtocolError (malformed, unseal).
    """
    recipients = sealed.get("to")
    public = sealed.get("by")
    text = sealed.get("text")
    if not (isinstance(recipients, dict) and isinstance(public, bytes) and isinstance(text, bytes)):
        raise ProtocolError(Drop.MALFORMED, "sealed secret")
    wrapped = recipients.get(name)
    if not isinstance(wrapped, bytes):
        return None
    try:
        own = key.public_key().public_bytes_raw()
        content_key = _wrapping(key, public, public, own, context).decrypt(bytes(12), wrapped, None)
        return AESGCM(content_key).decrypt(bytes(12), text, context)
    except InvalidTag, ValueError:
        raise ProtocolError(Drop.UNSEAL, "sealed secret") from None


def seal_for(peer: PeerId, plaintext: bytes, context: bytes, random: bytes) -> bytes:
    """Encrypt a secret for one node or for the operator key. The result does not prove who wrote it.

    `context` says what the secret is for, and `unseal` needs the same. `random` is 32 fresh random bytes. Raises
    ValueError if the peer ID is not a usable key.
    """
    ephemeral = X25519PrivateKey.from_private_bytes(random[:32])
    recipient = recipient_key_of(peer)
    public = ephemeral.public_key().public_bytes_raw()
    return public + _wrapping(ephemeral, recipient, public, recipient, context).encrypt(bytes(12), plaintext, context)


def unseal(identity: Identity, sealed: bytes, context: bytes) -> bytes:
    """Decrypt the result of `seal_for`. Raises ProtocolError (unseal) for another key, or for altered data."""
    key = identity.recipient_key()
    public = sealed[:32]
    try:
        cipher = _wrapping(key, public, public, key.public_key().public_bytes_raw(), context)
        return cipher.decrypt(bytes(12), sealed[32:], context)
    except InvalidTag, ValueError:
        raise ProtocolError(Drop.UNSEAL, "sealed secret") from None


def _wrapping(mine: X25519PrivateKey, theirs: bytes, sender: bytes, recipient: bytes, context: bytes) -> AESGCM:
    shared = mine.exchange(X25519PublicKey.from_public_bytes(theirs))
    return AESGCM(hkdf(shared, sender + recipient + context, "seal to peer"))
