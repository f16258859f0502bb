"""The relay's UDP port, which serves as a DHT bootstrap node and reports each client's external address.

The relay owns only the socket. Another distribution provides the DHT node through the entry point `dht` in the group
`kairos.relay`, so neither plugin imports the other.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.metadata import entry_points
from typing import Protocol

from kairos_core import Address, ProtocolError
from kairos_discovery_relay.server.relay import Relay

# The entry point that provides the relay's DHT node.
GROUP = "kairos.relay"
NAME = "dht"

MAX_QUERY = 1500
"""Maximum bytes read per datagram. The largest query stores a value of 1000 bytes (BEP 44)."""

_PKTINFO_SPACE = socket.CMSG_SPACE(20)  # struct in6_pktinfo, the larger of the two


class DhtNode(Protocol):
    """The interface of the relay's DHT node. The relay creates the node by calling the `dht` entry point."""

    def answer(self, data: bytes, source: Address, now: float) -> bytes:
        """Return the reply to a datagram; `now` is monotonic seconds. Raises ProtocolError, which is counted."""


def load_dht_node() -> DhtNode | None:
    """Create the installed DHT node; return None if none is installed."""
    return next((point.load()() for point in entry_points(group=GROUP, name=NAME)), None)


@contextmanager
def serving_dht(relay: Relay, node: DhtNode, listener: socket.socket) -> Iterator[None]:
    """Answer DHT queries over UDP, on the same port number as the relay's TCP listener. May raise OSError on entry."""
    with socket.socket(listener.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as udp:
        if udp.family == socket.AF_INET6:
            is_only_ipv6 = listener.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, is_only_ipv6)
            udp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        else:
            udp.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        udp.bind(listener.getsockname())
        relay.loop.add_reader(udp, _answer, relay, node, udp)
        try:
            yield
        finally:
            relay.loop.remove_reader(udp)


def _answer(relay: Relay, node: DhtNode, udp: socket.socket) -> None:
    """Answer one DHT query. The reply comes from the address that was queried, or the client's NAT would drop it."""
    with suppress(OSError):  # the client retries
        data, packet_info, _, name = udp.recvmsg(MAX_QUERY, _PKTINFO_SPACE)
        try:
            reply = node.answer(data, Address(name[0].removeprefix("::ffff:"), name[1]), relay.loop.time())
        except ProtocolError as error:
            relay.drops[error.drop] += 1
        else:
            udp.sendmsg([reply], packet_info, 0, name)
            relay.dht_replies += 1
