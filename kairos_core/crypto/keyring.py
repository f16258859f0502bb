"""Derives a network's rotating keys from its token, with one-time passwords (HOTP, RFC 4226) and HKDF (RFC 5869).

An epoch is `floor(unix time / interval)`. Its one-time password salts HKDF over the token's secret, and a label per
purpose separates the keys. The epochs -1, 0 and +1 are accepted, so clocks may differ by one interval. The join key is
independent of time, so a machine with a wrong clock can still join.

A secret rotation (`trust.secret_versions`) changes the members' keys. The network ID, the rendezvous names and the
enrollment key always derive from the original token, so a machine that was offline still finds the others.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from dataclasses import dataclass, field
from functools import lru_cache

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from pyotp.hotp import HOTP

from kairos_core.crypto.token import Token

REMEMBERED_EPOCHS = 16
"""Number of epochs whose keys are cached. A node needs one; simulated nodes with skewed clocks share a keyring."""

JOIN = "join"
"""The label of the clock-free key."""


@dataclass(frozen=True, slots=True)
class NetworkKey:
    """The network's encryption key for one period (epoch). `label` is its public name, such as `e493827` or `join`.

    After a rotation the label has a suffix (`e493827-5f0c21d9a6b3`): no two keys of a network share a label.
    """

    label: str
    _secret: bytes = field(repr=False)
    _salt: bytes = field(repr=False)

    def derive(self, purpose: str, length: int = 32) -> bytes:
        """Return the key for one purpose; different purposes give independent keys."""
        return hkdf(self._secret, self._salt, purpose, length)

    @property
    def key_id(self) -> int:
        """The 32-bit ID of this key in datagrams. It reveals neither the key nor the epoch."""
        return _key_id(self)


@lru_cache(maxsize=64)
def _key_id(key: NetworkKey) -> int:
    return int.from_bytes(key.derive("datagram key id", 4))


@dataclass(frozen=True, slots=True)
class Rendezvous:
    """The rotating names that members announce to find each other. Each has 26 lower-case base32 characters."""

    announce: tuple[str, ...]
    accept: frozenset[str]


class Keyring:
    """All keys of a network, derived from its token on demand."""

    def __init__(self, token: Token) -> None:
        self._crypto = token.otp.crypto
        self._dht = token.otp.dht
        parts = (token.otp.crypto.key, token.otp.dht.key, token.room)
        # Each part is preceded by its length, so no two tokens give the same input.
        self._secret = b"".join(len(p.encode()).to_bytes(4) + p.encode() for p in parts)
        self.network = self.secret("network id")[:16]
        """Sixteen public bytes that name the network: the context of every signature."""
        self._accepted: dict[int, tuple[NetworkKey, ...]] = {}
        self._current = self._secret
        self.switches = 0
        """How often the current secret has changed; callers that cache keys compare it."""

    def __repr__(self) -> str:
        return f"Keyring(network={self.network.hex()})"

    def secret(self, purpose: str) -> bytes:
        """Derive a permanent 32-byte secret from the token, for the given purpose.

        Secret rotation does not change the result, so revoked machines still know it.
        """
        return hkdf(self._secret, b"", purpose)

    def current_secret(self, purpose: str) -> bytes:
        """Derive a 32-byte secret that only the current members know.

        Until the first secret rotation, the method `secret` gives the same result.
        """
        return hkdf(self._current, b"", purpose)

    def switch(self, secret: bytes) -> None:
        """Derive the members' keys from a new secret. The previous keys are rejected immediately."""
        if secret != self._current:
            self._current = secret
            self._accepted.clear()
            self.switches += 1

    def epoch(self, unix_now: float) -> int:
        """Return the number of the key rotation period (epoch) that contains the given time."""
        return int(unix_now) // self._crypto.interval

    def epoch_ends(self, unix_now: float) -> float:
        """Return the wall time of the next rotation of keys or rendezvous names."""
        return min(
            (int(unix_now) // interval + 1) * float(interval)
            for interval in (self._crypto.interval, self._dht.interval)
        )

    def accepted(self, unix_now: float) -> tuple[NetworkKey, ...]:
        """Return the network keys that this node accepts now, with the preferred key first.

        The order is: the keys of the current, next and previous epoch, then the fixed key for joining.
        """
        now = self.epoch(unix_now)
        keys = self._accepted.get(now)
        if keys is None:  # needed for each datagram, and constant for an epoch
            if len(self._accepted) >= REMEMBERED_EPOCHS:
                self._accepted.clear()
            epochs = dict.fromkeys(max(0, n) for n in (now, now + 1, now - 1))
            keys = self._accepted[now] = (*(self.key(n) for n in epochs), self.key(None))
        return keys

    def key(self, epoch: int | None) -> NetworkKey:
        """Return the key of the given rotation period (epoch). For None, return the fixed key used for joining."""
        if epoch is None:
            label = JOIN
            salt = b"clock-free join"
        else:
            label = f"e{epoch}"
            salt = one_time_password(self._crypto.key, epoch).encode()
        if self.switches:
            label += "-" + hkdf(self._current, salt, "label", 6).hex()
        return NetworkKey(label, self._current, salt)

    def rendezvous(self, unix_now: float, *, join: bool = False) -> Rendezvous:
        """Return the rotating names by which members find each other: the names to announce, and those to accept.

        If `join` is set, also announce the permanent name, which does not depend on the clock.
        """
        now = int(unix_now) // self._dht.interval
        names = [self._name(str(max(0, n))) for n in (now, now + 1, now - 1)]
        clock_free = self._name(JOIN)
        return Rendezvous((names[0], clock_free) if join else (names[0],), frozenset((*names, clock_free)))

    def _name(self, epoch: str) -> str:
        code = one_time_password(self._dht.key, int(epoch)) if epoch != JOIN else JOIN
        raw = hkdf(self._secret, code.encode(), "rendezvous", 16)
        return base64.b32encode(raw).decode().rstrip("=").lower()


@lru_cache(maxsize=64)
def one_time_password(key: str, counter: int) -> str:
    """Return the HOTP (SHA-256, 10 digits) of a key at a counter. Source: RFC 4226, section 5.3."""
    secret = base64.b32encode(key.encode()).decode()
    return HOTP(secret, digits=10, digest=hashlib.sha256).at(counter)


def edgevpn_password(key: str, length: int, counter: int) -> str:
    """Return the one-time password as EdgeVPN computes it: base64 of an HMAC, cut to `length` characters.

    EdgeVPN names its rendezvous and its gossip room with the hex MD5 of this.
    """
    return base64.b64encode(hmac.digest(key.encode(), counter.to_bytes(8), "sha256")).decode()[:length]


@lru_cache(maxsize=256)
def hkdf(secret: bytes, salt: bytes, purpose: str, length: int = 32) -> bytes:
    """Derive a key for one purpose. Source: RFC 5869; the purpose is the info field."""
    return HKDF(SHA256(), length, salt, b"kairos/1 " + purpose.encode()).derive(secret)
