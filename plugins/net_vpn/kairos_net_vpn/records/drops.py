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
    NOT_IP = "not_ip"  # neither IPv4 nor IPv6, or shorter than its header says
    NO_ROUTE = "no_route"  # no peer has the destination address (includes multicast and broadcast)
    NO_SESSION = "no_session"  # the handshake failed, or a second packet arrived before it finished
    NO_ENDPOINT = "no_endpoint"  # the peer's underlay address is not known
    UNREACHABLE = "unreachable"  # the kernel has no route to the peer's underlay address
    OVERSIZED = "oversized"  # the datagram is too large for the underlay
    SEND_FULL = "send_full"  # the socket's buffer is full
    # datagrams from the underlay
    TRUNCATED = "truncated"  # too short for its type
    MALFORMED = "malformed"  # a known type with an invalid format
    UNKNOWN_KIND = "unknown_kind"  # not a WireGuard message type
    COOKIE = "cookie"  # under load, a handshake from an unverified address was answered with a cookie
    BAD_MAC = "bad_mac"  # a handshake whose mac1 does not match our key: a non-member or a port scan
    UNKNOWN_PEER = "unknown_peer"  # a handshake under a public key that is not in the ledger (yet)
    BAD_KEY = "bad_key"  # a public key that yields no shared secret
    STALE_TIMESTAMP = "stale_timestamp"  # a handshake initiation that is not newer than the peer's previous one
    FLOODED = "flooded"  # handshakes exceed the rate limit for one peer, one address, or all together
    UNKNOWN_INDEX = "unknown_index"  # for an unknown or removed session
    EXPIRED = "expired"  # for a session that is too old
    REPLAYED = "replayed"  # a duplicate datagram, or one older than the replay window
    UNSEAL = "unseal"  # authentication failed: modified, forged, or sent with a different token
    INCOMPLETE = "incomplete"  # another datagram of its group was lost, and was not retransmitted
    UNNEEDED = "unneeded"  # a duplicate: the datagram was retransmitted, but the original was only delayed
    NOT_KEPT = "not_kept"  # a retransmit request for a datagram that is no longer buffered, or over the limit
    # paths and relays
    PROBE_FLOOD = "probe_flood"  # a peer sends too many PINGs
    UNASKED = "unasked"  # an unsolicited PONG, or one that arrived too late
    NO_RELAY = "no_relay"  # the peer that was used as a relay is unavailable
    RELAY_REFUSED = "relay_refused"  # a RELAY to a peer that is not directly reachable or not a Kairos node
    RELAY_FLOOD = "relay_flood"  # two peers relay more than their quota
    RELAY_LOOP = "relay_loop"  # a request to relay a datagram that was already relayed
    RELAY_FORGED = "relay_forged"  # the origin that a relay reported is not the peer that encrypted the datagram
    # decrypted packets from a peer
    SOURCE_MISMATCH = "source_mismatch"  # its source address does not belong to this peer
    NOT_OURS = "not_ours"  # its destination is not this node
    LOOPED = "looped"  # a datagram of the VPN that itself came through the VPN
    TUN_REFUSED = "tun_refused"  # the kernel rejected the packet
    # events other than packets
    TABLE_FULL = "table_full"  # the peer table of the data plane is full
    DATAPLANE_DIED = "dataplane_died"  # the process exited and was restarted
    BAD_MESSAGE = "bad_message"  # an invalid message from the agent or a client of the handover socket
    BAD_TOPIC = "bad_topic"  # a peer published something that is not a VPN entry


class Refused(Exception):
    """A packet, datagram or message was rejected. The caller counts it under `drop` and continues."""

    def __init__(self, drop: VpnDrop) -> None:
        super().__init__(drop.value)
        self.drop = drop
