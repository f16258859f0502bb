"""Lists the reasons for which the VPN drops a packet, a datagram or a message.

`kairos status -v` shows a counter for each reason, with the prefix `vpn_`.

The data plane is a separate process and imports only small modules of `kairos_core`. So it starts in 0.1 s with 27
MB; with the whole core it would need twice the time and 34 MB.
"""

from __future__ import annotations

from enum import StrEnum


class VpnDrop(StrEnum):
    """The reason for a drop. The values are part of the status API."""

    # outbound packets of this machine
    NOT_IP = "not_ip"
    """A packet was truncated, or was neither IPv4 nor IPv6. This is harmless."""
    NO_ROUTE = "no_route"
    """A packet was multicast, broadcast, or sent to an unassigned address. Check `kairos ledger get leases`."""
    NO_SESSION = "no_session"
    """A packet was sent while the handshake was pending or had failed. Open the VPN's UDP port."""
    NO_ENDPOINT = "no_endpoint"
    """The address of a peer outside the VPN was not known. Check `kairos ledger get vpn`."""
    UNREACHABLE = "unreachable"
    """The kernel had no route to a peer's address outside the VPN. Check the routes and the firewall."""
    OVERSIZED = "oversized"
    """A datagram was too large for the underlying network. Lower `p2p.vpn.mtu`."""
    SEND_FULL = "send_full"
    """The socket's send buffer was full. The link is saturated."""

    # datagrams from the underlay
    TRUNCATED = "truncated"
    """A datagram was too short for its type. This is harmless."""
    MALFORMED = "malformed"
    """A datagram had a known type but an invalid format. This is harmless."""
    UNKNOWN_KIND = "unknown_kind"
    """A datagram had an unknown type. This is harmless."""
    COOKIE = "cookie"
    """Under load, a handshake came from an unverified address. A sender that knows this node's key is flooding it."""
    BAD_MAC = "bad_mac"
    """A handshake was meant for another public key. This is harmless, unless a guest uses a node's old key."""
    UNKNOWN_PEER = "unknown_peer"
    """A handshake used a public key that is not in the ledger. This is normal while nodes meet."""
    BAD_KEY = "bad_key"
    """A peer's public key gave no shared secret. A member is faulty or hostile."""
    STALE_TIMESTAMP = "stale_timestamp"
    """A handshake was not newer than the peer's previous one. The peer's clock went back."""
    FLOODED = "flooded"
    """Handshakes exceeded the rate limit. Find their sender."""
    UNKNOWN_INDEX = "unknown_index"
    """A datagram belonged to an unknown session. This is normal after a restart."""
    EXPIRED = "expired"
    """A datagram belonged to an expired session. This is harmless."""
    REPLAYED = "replayed"
    """A datagram arrived twice, or very late. This is harmless."""
    UNSEAL = "unseal"
    """A datagram failed authentication. The sender has another token, or is an attacker."""
    INCOMPLETE = "incomplete"
    """A group of datagrams stayed incomplete after a loss. This is harmless: TCP sends the data again."""
    UNNEEDED = "unneeded"
    """A datagram was retransmitted, but the original was only late. This is harmless."""
    NOT_KEPT = "not_kept"
    """A retransmission was requested too late or too often. This is harmless: TCP sends the data again."""

    # paths and relays
    PROBE_FLOOD = "probe_flood"
    """A peer sent over 200 path probes a second. A member is faulty or hostile."""
    UNASKED = "unasked"
    """The answer to a path probe was late or not requested. This is harmless."""
    NO_RELAY = "no_relay"
    """The node that relayed a datagram's path is gone. This is harmless: another relay is tried."""
    RELAY_REFUSED = "relay_refused"
    """This node could not relay a datagram to its target. This is harmless: the sender tries other relays."""
    RELAY_FLOOD = "relay_flood"
    """Two peers relayed over 64 MB/s through this node. Open a direct path between them."""
    RELAY_LOOP = "relay_loop"
    """A peer asked this node to relay a datagram that was already relayed. A member is hostile."""
    RELAY_FORGED = "relay_forged"
    """A relayed datagram had a false origin. The relay is hostile, or the real sender is not known yet."""

    # decrypted packets from a peer
    SOURCE_MISMATCH = "source_mismatch"
    """A packet's source address did not belong to its sender. That node routes for others, or is hostile."""
    NOT_OURS = "not_ours"
    """A packet's destination was not this node. The sender routes for others, or is hostile."""
    LOOPED = "looped"
    """A datagram of the VPN arrived through the VPN itself. This is harmless: another path is tried."""
    TUN_REFUSED = "tun_refused"
    """The kernel rejected a decrypted packet. Check `ip link show kairos0`."""

    # events other than packets
    TABLE_FULL = "table_full"
    """The VPN had over 4096 peers. Use a smaller network."""
    DATAPLANE_DIED = "dataplane_died"
    """The process that forwards VPN packets exited, and was restarted. Read the agent's log."""
    BAD_MESSAGE = "bad_message"
    """The process that forwards VPN packets got an invalid message. Find out what connects to `vpn-*.sock`."""
    BAD_TOPIC = "bad_topic"
    """A peer published an invalid `vpn` entry in the ledger. Upgrade all nodes."""


class Refused(Exception):
    """A packet, datagram or message was rejected. The caller counts it under `drop` and continues."""

    def __init__(self, drop: VpnDrop) -> None:
        super().__init__(drop.value)
        self.drop = drop
