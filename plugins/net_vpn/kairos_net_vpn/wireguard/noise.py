"""WireGuard's handshake, Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s. No I/O, and no per-peer state is kept here.

    initiator                                        responder
    initiate()  ->  initiation (148 bytes)  ->       check()             the size and mac1
                                                     read_initiation()   the initiator's public key
                                                     authenticate()      the initiator, and its timestamp
    read_response()  <-  response (92 bytes)  <-     respond()           both ends now have SessionKeys

`mac1` binds each message to the receiver's public key, which only the sealed ledger contains. So a message of a
non-member costs one hash. Source: the WireGuard paper, section 5.4; the Noise Protocol Framework, revision 34.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from dataclasses import dataclass, field

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.wireguard import spec

_NONCE = bytes(12)  # each handshake key encrypts one plaintext
_INITIATION = struct.Struct("<II32s48s28s16s16s")
_RESPONSE = struct.Struct("<III32s16s16s16s")


def _hash(data: bytes) -> bytes:
    return hashlib.blake2s(data).digest()


def _expand(chaining_key: bytes, material: bytes, count: int) -> list[bytes]:
    """Return the first `count` keys of HKDF with BLAKE2s. Source: the paper's Kdf_n; RFC 5869."""
    secret = hmac.digest(chaining_key, material, "blake2s")
    keys = []
    last = b""
    for number in range(1, count + 1):
        last = hmac.digest(secret, last + bytes([number]), "blake2s")
        keys.append(last)
    return keys


def _mac(key: bytes, message: bytes) -> bytes:
    return hashlib.blake2s(message, key=key, digest_size=spec.MAC).digest()


def _exchange(private: X25519PrivateKey, public: bytes) -> bytes:
    try:
        return private.exchange(X25519PublicKey.from_public_bytes(public))
    except ValueError:  # a point of small order: the shared secret would be zero for every private key
        raise Refused(VpnDrop.BAD_KEY) from None


_CHAIN = _hash(spec.CONSTRUCTION)
_PROTOCOL = _hash(_CHAIN + spec.IDENTIFIER)


class SymmetricState:
    """Noise's SymmetricState: the hash of the handshake so far, and the chaining key."""

    __slots__ = ("chaining_key", "hash")

    def __init__(self, responder: bytes) -> None:
        self.chaining_key = _CHAIN
        self.hash = _hash(_PROTOCOL + responder)

    def mix_hash(self, data: bytes) -> None:
        self.hash = _hash(self.hash + data)

    def mix_ephemeral(self, public: bytes) -> None:
        self.mix_hash(public)
        self.mix_chaining_key(public)

    def mix_chaining_key(self, material: bytes) -> None:
        (self.chaining_key,) = _expand(self.chaining_key, material, 1)

    def mix_key(self, material: bytes) -> bytes:
        self.chaining_key, key = _expand(self.chaining_key, material, 2)
        return key

    def mix_key_and_hash(self, psk: bytes) -> bytes:
        self.chaining_key, data, key = _expand(self.chaining_key, psk, 3)
        self.mix_hash(data)
        return key

    def encrypt_and_hash(self, key: bytes, plaintext: bytes) -> bytes:
        ciphertext = ChaCha20Poly1305(key).encrypt(_NONCE, plaintext, self.hash)
        self.mix_hash(ciphertext)
        return ciphertext

    def decrypt_and_hash(self, key: bytes, ciphertext: bytes) -> bytes:
        try:
            plaintext = ChaCha20Poly1305(key).decrypt(_NONCE, ciphertext, self.hash)
        except InvalidTag:
            raise Refused(VpnDrop.UNSEAL) from None
        self.mix_hash(ciphertext)
        return plaintext


class LocalKeys:
    """This node's static key pair, and the pre-shared key of the network. `repr` shows only the public key."""

    __slots__ = ("_mac1", "_psk", "private", "public")

    def __init__(self, private: X25519PrivateKey, psk: bytes) -> None:
        self.private = private
        self.public = private.public_key().public_bytes_raw()
        self._psk = psk
        self._mac1 = _hash(spec.LABEL_MAC1 + self.public)

    def __repr__(self) -> str:
        return f"LocalKeys({self.public.hex()[:8]})"

    @property
    def psk(self) -> bytes:
        return self._psk

    def check_mac1(self, message: bytes) -> None:
        """Check the mac1 of a handshake message under our public key. Raises Refused (bad_mac)."""
        expected = _mac(self._mac1, message[: -2 * spec.MAC])
        if not hmac.compare_digest(expected, message[-2 * spec.MAC : -spec.MAC]):
            raise Refused(VpnDrop.BAD_MAC)


class RemoteKeys:
    """A peer's static public key, and values precomputed from it to speed up handshakes.

    `psk` is the pre-shared key with this peer; None selects the network's.
    """

    __slots__ = ("_mac1", "_network_psk", "psk", "public", "shared")

    def __init__(self, local: LocalKeys, public: bytes, psk: bytes | None = None) -> None:
        """Precompute the shared secret and the mac1 key for a peer's public key.

        Raises Refused (bad_key) if the public key gives no shared secret.
        """
        self.public = public
        self._network_psk = local.psk
        self.set_psk(psk)
        self.shared = _exchange(local.private, public)
        self._mac1 = _hash(spec.LABEL_MAC1 + public)

    def __repr__(self) -> str:
        return f"RemoteKeys({self.public.hex()[:8]})"

    def set_psk(self, psk: bytes | None) -> None:
        """Set the pre-shared key for future handshakes; None means the network-wide key. Existing sessions continue."""
        self.psk = self._network_psk if psk is None else psk

    def with_macs(self, message: bytes) -> bytes:
        """Return a handshake message with mac1 set and mac2 zero. `CookieJar.add_mac2` fills in mac2 later."""
        return message + _mac(self._mac1, message) + spec.NO_MAC2


@dataclass(frozen=True, slots=True)
class SessionKeys:
    """The result of a handshake: a key for each direction, and the peer's index of the session."""

    send: bytes = field(repr=False)
    receive: bytes = field(repr=False)
    remote_index: int


@dataclass(frozen=True, slots=True)
class HandshakeState:
    """The state of an initiator until the response arrives (Noise's HandshakeState)."""

    state: SymmetricState = field(repr=False)
    ephemeral: X25519PrivateKey = field(repr=False)
    psk: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Initiation:
    """A decrypted handshake initiation. The sender's key, `public`, is unverified until `authenticate` succeeds."""

    public: bytes
    remote_index: int
    ephemeral: bytes
    encrypted_timestamp: bytes = field(repr=False)
    state: SymmetricState = field(repr=False)


def initiate(
    local: LocalKeys, remote: RemoteKeys, *, seed: bytes, timestamp: bytes, index: int
) -> tuple[bytes, HandshakeState]:
    """Build a handshake initiation. Return it with the state that is needed to read the response.

    `seed` is 32 new random bytes. `timestamp` is a TAI64N label, higher than all that we sent to this peer before.
    `index` will be our index of the session.
    """
    ephemeral = X25519PrivateKey.from_private_bytes(seed)
    public = ephemeral.public_key().public_bytes_raw()
    state = SymmetricState(remote.public)
    state.mix_ephemeral(public)
    key = state.mix_key(_exchange(ephemeral, remote.public))
    static = state.encrypt_and_hash(key, local.public)
    stamp = state.encrypt_and_hash(state.mix_key(remote.shared), timestamp)
    message = struct.pack("<II32s48s28s", spec.INITIATION, index, public, static, stamp)
    return remote.with_macs(message), HandshakeState(state, ephemeral, remote.psk)


def read_initiation(local: LocalKeys, message: bytes) -> Initiation:
    """Decrypt the public key of an initiator. Costs one key exchange. Raises Refused (unseal, bad_key).

    The caller has called `check`.
    """
    _, index, ephemeral, static, stamp, _, _ = _INITIATION.unpack(message)
    state = SymmetricState(local.public)
    state.mix_ephemeral(ephemeral)
    public = state.decrypt_and_hash(state.mix_key(_exchange(local.private, ephemeral)), static)
    return Initiation(public, index, ephemeral, stamp, state)


def authenticate(initiation: Initiation, remote: RemoteKeys) -> bytes:
    """Verify that this peer sent a handshake initiation, and return its timestamp. Raises Refused (unseal)."""
    return initiation.state.decrypt_and_hash(initiation.state.mix_key(remote.shared), initiation.encrypted_timestamp)


def respond(remote: RemoteKeys, initiation: Initiation, *, seed: bytes, index: int) -> tuple[bytes, SessionKeys]:
    """Return the response to an authenticated initiation, and the session keys. Raises Refused (bad_key)."""
    ephemeral = X25519PrivateKey.from_private_bytes(seed)
    public = ephemeral.public_key().public_bytes_raw()
    state = initiation.state
    state.mix_ephemeral(public)
    state.mix_chaining_key(_exchange(ephemeral, initiation.ephemeral))
    state.mix_chaining_key(_exchange(ephemeral, remote.public))
    empty = state.encrypt_and_hash(state.mix_key_and_hash(remote.psk), b"")
    message = struct.pack("<III32s16s", spec.RESPONSE, index, initiation.remote_index, public, empty)
    receive, send = _expand(state.chaining_key, b"", 2)
    return remote.with_macs(message), SessionKeys(send, receive, initiation.remote_index)


def read_response(local: LocalKeys, handshake: HandshakeState, message: bytes) -> SessionKeys:
    """Finish the handshake that `initiate` began, and return the session keys.

    The caller has called `check`. Raises Refused (unseal); then `handshake` has not changed, and another response may
    follow.
    """
    _, index, _, public, empty, _, _ = _RESPONSE.unpack(message)
    state = SymmetricState(local.public)
    state.chaining_key = handshake.state.chaining_key
    state.hash = handshake.state.hash
    state.mix_ephemeral(public)
    state.mix_chaining_key(_exchange(handshake.ephemeral, public))
    state.mix_chaining_key(_exchange(local.private, public))
    state.decrypt_and_hash(state.mix_key_and_hash(handshake.psk), empty)
    send, receive = _expand(state.chaining_key, b"", 2)
    return SessionKeys(send, receive, index)


def check(local: LocalKeys, message: bytes, size: int) -> None:
    """Check the size and mac1 of a handshake message. Raises Refused (truncated, malformed, bad_mac)."""
    if len(message) != size:
        raise Refused(VpnDrop.TRUNCATED if len(message) < size else VpnDrop.MALFORMED)
    local.check_mac1(message)


def receiver_of(message: bytes) -> int:
    """Return the receiver's session index from a handshake response or cookie reply of a valid size."""
    start = 4 if message[0] == spec.COOKIE else 8
    return int.from_bytes(message[start : start + 4], "little")


def tai64n(unix_now: float) -> bytes:
    """Encode a time as a TAI64N label, whose bytes sort in time order. Source: D. J. Bernstein, TAI64N."""
    seconds, fraction = divmod(unix_now, 1)
    return struct.pack(">QI", (1 << 62) + 10 + int(seconds), int(fraction * 1e9))
