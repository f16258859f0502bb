"""Cookies: under load, a node performs key exchanges only with senders that prove they own their address.

    initiator                                            responder, under load
    initiation, mac2 zero            ->                  sends a cookie instead of a response: no key exchange
    stores the cookie for 2 minutes  <-  cookie (type 3) = MAC of the sender's address under a secret of 2 minutes
    initiation, mac2 = MAC(cookie)   ->                  sends the response, within the rate limit of that address

A cookie reply is encrypted under a key from the responder's public key, and authenticated with the mac1 of the message
that it answers. So only a node that saw the message can send one, and only the sender of the message accepts it. Both
ends do this: an initiator under load answers a response with a cookie too. Source: the WireGuard paper, sections 5.3,
5.4.7 and 5.4.4.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Callable, Set

from kairos_core.net.rate_limit import RateLimiter
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.wireguard import spec, xchacha

_REPLY = struct.Struct("<II24s32s")
_MAC1 = slice(-2 * spec.MAC, -spec.MAC)

UNPROVEN_RATE = 250.0
"""Handshake messages per second that are accepted without a cookie; above this rate the node is under load. Each takes
0.3 ms, so attackers who know our public key use less than 10 % of a CPU. Raising it lets larger meshes start without
cookies, and costs proportionally more."""
PROVEN_RATE = 1000.0
"""Handshake messages accepted in a second with a cookie, from all addresses together. Bounds the cost of an attacker
with many addresses."""
REPLY_RATE = 2000.0
"""Cookie replies per second, to all hosts together. Each takes 30 us, so they use a sixteenth of a CPU; a message
without a reply costs a third of that. Of 5000 initiations per second, two in five get a reply. Raising it lets unknown
hosts connect after fewer attempts, and costs proportionally more."""
PEER_REPLY_RATE = 500.0
"""Additional cookie replies per second, reserved for the hosts of peers. So a flood does not lock peers out, unless it
comes from their own addresses."""

HOST_RATE = 20.0
"""Handshakes per second from one host under load, as in WireGuard's implementations. Twenty nodes behind one address
still connect, since a node needs only one handshake every two minutes."""

HOST_BURST = 5.0
"""Handshakes from one host in one burst under load, as in WireGuard's implementations."""

LOAD_TIME = 1.0
"""Seconds for which the node stays under load after the last message above the rate."""


def cookie_key(public: bytes) -> bytes:
    """Return the key under which the node with this public key encrypts its cookie replies."""
    return hashlib.blake2s(spec.LABEL_COOKIE + public).digest()


def _mac(key: bytes, message: bytes) -> bytes:
    return hashlib.blake2s(message, key=key, digest_size=spec.MAC).digest()


class CookieJar:
    """Stores the last cookie received from a peer. Handshake messages to that peer need it for their mac2 field."""

    __slots__ = ("_cookie", "_key", "_last_mac1", "_received_at")

    def __init__(self, public: bytes) -> None:
        self._key = cookie_key(public)
        self._cookie = b""
        self._received_at = 0.0
        self._last_mac1 = b""

    def add_mac2(self, message: bytes, now: float) -> bytes:
        """Return a handshake message with its mac2, which is zero without a valid cookie."""
        self._last_mac1 = message[_MAC1]
        if not self._cookie or now >= self._received_at + spec.COOKIE_LIFETIME:
            return message
        head = message[: -spec.MAC]
        return head + _mac(self._cookie, head)

    def receive_reply(self, reply: bytes, now: float) -> None:
        """Decrypt and store the cookie that a peer sent in reply to our last handshake. Raises Refused (unseal)."""
        _, _, nonce, sealed = _REPLY.unpack(reply)
        self._cookie = xchacha.open_sealed(self._key, nonce, sealed, self._last_mac1)
        self._received_at = now


class CookieChecker:
    """Decides which handshake messages are processed. Normally all are. Under load, a message needs a valid mac2 and
    must be within the rate limits."""

    def __init__(self, public: bytes, entropy: Callable[[int], bytes]) -> None:
        self._key = cookie_key(public)
        self._entropy = entropy
        self._secret = b""
        self._secret_until = -1.0
        self._cipher: xchacha.CountingCipher | None = None
        self._unproven = RateLimiter(UNPROVEN_RATE, UNPROVEN_RATE)
        self._proven = RateLimiter(PROVEN_RATE, PROVEN_RATE)
        self._replies = RateLimiter(REPLY_RATE, REPLY_RATE)
        self._peer_replies = RateLimiter(PEER_REPLY_RATE, PEER_REPLY_RATE)
        self._host_limits = RateLimiter(HOST_RATE, HOST_BURST)
        self._loaded_until = float("-inf")
        self.peer_hosts: Set[bytes] = frozenset()
        """The hosts of our peers, which have PEER_REPLY_RATE. `Handshakes` sets it."""

    def is_under_load(self, now: float) -> bool:
        return now < self._loaded_until

    def is_exhausted(self, message: bytes, now: float) -> bool:
        """Return True if a handshake without a cookie must be dropped, because the cookie reply limit is reached.

        This happens only while this node is under load.

        Called first, together with `has_reply_for`. So most messages of a large flood cost no hash.
        """
        return now < self._loaded_until and message[-spec.MAC :] == spec.NO_MAC2 and not self._replies.has(None, 1, now)

    def has_reply_for(self, host: bytes, now: float) -> bool:
        """Return True if a cookie reply may be sent to this host under the separate rate limit for known peers."""
        return host in self.peer_hosts and self._peer_replies.has(None, 1, now)

    def admit(self, message: bytes, source: bytes, host: bytes, now: float) -> bytes | None:
        """Return None to accept a handshake message, else the cookie reply to send to its source.

        `source` is the sender's address and port, `host` the key of its rate limit. Raises Refused (flooded).
        """
        if not self._unproven.allow(None, now):
            self._loaded_until = now + LOAD_TIME
        if not self.is_under_load(now):
            return None
        if not self._is_proven(message, source, now):
            if not (
                self._replies.allow(None, now) or (host in self.peer_hosts and self._peer_replies.allow(None, now))
            ):
                raise Refused(VpnDrop.FLOODED)
            return self._reply(message, source, now)
        if not (self._host_limits.allow(host, now) and self._proven.allow(None, now)):
            raise Refused(VpnDrop.FLOODED)
        return None

    def _is_proven(self, message: bytes, source: bytes, now: float) -> bool:
        proof = message[-spec.MAC :]
        if proof == spec.NO_MAC2 or now >= self._secret_until:
            return False
        return hmac.compare_digest(proof, _mac(self._cookie(source, now), message[: -spec.MAC]))

    def _reply(self, message: bytes, source: bytes, now: float) -> bytes:
        cookie = self._cookie(source, now)
        sender = int.from_bytes(message[4:8], "little")
        if self._cipher is None:
            self._cipher = xchacha.CountingCipher(self._key, self._entropy(xchacha.NONCE_SIZE))
        nonce, sealed = self._cipher.seal(cookie, message[_MAC1])
        return _REPLY.pack(spec.COOKIE, sender, nonce, sealed)

    def _cookie(self, source: bytes, now: float) -> bytes:
        if now >= self._secret_until:
            self._secret = self._entropy(32)
            self._secret_until = now + spec.COOKIE_LIFETIME
            self._cipher = None
        return _mac(self._secret, source)
