"""The constants of WireGuard's specification. Timers that Kairos adds are marked "Kairos only" in `Timing`.

Source: Donenfeld, "WireGuard: Next Generation Kernel Network Tunnel" (2017), sections 5.4 to 6.5.

    initiation  type 1 | sender u32 | ephemeral 32 | static 48 | timestamp 28 | mac1 16 | mac2 16     148 B
    response    type 2 | sender u32 | receiver u32 | ephemeral 32 | empty 16 | mac1 16 | mac2 16       92 B
    cookie      type 3 | receiver u32 | nonce 24 | cookie 32                                            64 B
    transport   type 4 | receiver u32 | counter u64 | ciphertext | tag 16                             32 B +

A type is one byte, followed by three zero bytes. Numbers are little endian.
"""

from __future__ import annotations

from dataclasses import dataclass

from kairos_net_vpn.records.datagrams import TAG

CONSTRUCTION = b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s"
IDENTIFIER = b"WireGuard v1 zx2c4 Jason@zx2c4.com"
LABEL_MAC1 = b"mac1----"
LABEL_COOKIE = b"cookie--"

# The types of messages.
INITIATION = 1
RESPONSE = 2
COOKIE = 3
TRANSPORT = 4

# The sizes of messages and their parts, in bytes.
INITIATION_SIZE = 148
RESPONSE_SIZE = 92
COOKIE_SIZE = 64
TRANSPORT_HEADER = 16
TRANSPORT_OVERHEAD = TRANSPORT_HEADER + TAG
OVERHEAD = 80
"""Maximum overhead of an inner packet in bytes: IPv6 header 40, UDP header 8, transport header 16, tag 16."""
MAC = 16
NO_MAC2 = bytes(MAC)
"""The mac2 of a handshake message whose sender has no cookie."""
COOKIE_LIFETIME = 120.0
"""Lifetime in seconds of a cookie, and of the secret from which a responder computes cookies."""
PADDING = 16

REKEY_AFTER_MESSAGES = 1 << 60
REJECT_AFTER_MESSAGES = (1 << 64) - (1 << 13) - 1


@dataclass(frozen=True, slots=True)
class Timing:
    """The timers of the tunnel, in seconds. Only tests have a reason to change them."""

    rekey_after: float = 120.0
    """The initiator of a session begins a new handshake when it sends under a session this old."""
    reject_after: float = 180.0
    """A session this old can no longer send or receive datagrams."""
    keepalive: float = 10.0
    """A node that received data, and sent nothing for this long, sends an empty packet."""
    rekey_timeout: float = 5.0
    """The longest pause between two handshake initiations. `silence` and `refresh_after` include it as a margin."""
    attempt: float = 90.0
    """How long a node repeats its initiations without a response."""
    retries: tuple[float, ...] = (0.25, 0.5, 1.0, 2.0)
    """The first pauses between initiations, before `rekey_timeout` applies. Kairos only: when a mesh starts, the ledger
    entry with our key may not have reached a peer yet. Costs four more datagrams."""
    idle_retry: float = 30.0
    """The pause between initiations to live peers after `attempt` has passed. Kairos only: restores a session
    automatically."""
    yield_first: float = 1.0
    """How long the node with the higher key waits for the other node's initiation. Kairos only: saves one of two
    handshakes. After that it also initiates, since the other node may be unable to reach it, or may have lost its
    state."""
    flood: float = 0.02
    """The minimum time between two initiations from one peer; earlier ones are dropped. Each costs 0.2 ms. WireGuard's
    own implementation has the same limit, 50 per second."""
    linger: float = 60.0
    """How long the data plane keeps running without an agent, so that the next agent can take it over. Kairos only: a
    package upgrade takes seconds, more on a slow machine. Raising it keeps a stopped node in the network for longer. If
    Kubernetes uses the network, network.KUBERNETES_LINGER applies instead."""

    @property
    def jitter(self) -> float:
        """The maximum random delay of a handshake retry, so that two nodes do not retry at the same time.

        The WireGuard paper uses 333 ms.
        """
        return self.rekey_timeout / 15

    @property
    def silence(self) -> float:
        """The time in seconds after which unanswered data makes a node start a new handshake."""
        return self.keepalive + self.rekey_timeout

    @property
    def refresh_after(self) -> float:
        """The session age in seconds after which received data makes the initiator start a new handshake."""
        return self.reject_after - self.keepalive - self.rekey_timeout
