"""Keeps multicast DNS on the local link. zeroconf itself answers any host, with the addresses of all interfaces.

Sources: RFC 6762, sections 5.5 and 11 (ignore other networks), and 6.2 (name only the interface's own addresses).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Any

from zeroconf import DNSAddress, DNSOutgoing, DNSRecord, IPVersion, Zeroconf  # type: ignore[attr-defined]

from kairos_discovery_mdns.lan import Lan

MDNS_PORT = 5353  # RFC 6762, section 2


class LocalZeroconf(Zeroconf):
    """A zeroconf that talks only to neighbors. Call `filter_sockets` whenever it has opened sockets."""

    def __init__(self, lan: Lan, version: IPVersion, names: Callable[[], Collection[str]]) -> None:
        """`names` returns the rendezvous names of this network."""
        self.lan = lan
        self._names = names
        super().__init__(interfaces=list(lan.sources), ip_version=version)

    def filter_sockets(self) -> None:
        for reader in self.engine.readers:
            protocol = reader.transport.get_protocol()
            if not isinstance(protocol, _Filter):
                reader.transport.set_protocol(_Filter(protocol, self._is_wanted))

    def _is_wanted(self, data: bytes, source: tuple[Any, ...]) -> bool:
        # One link can have several subnets, and asyncio does not tell whether a datagram came by multicast. So a peer
        # in another subnet is recognized by the rendezvous name, which only the link has heard.
        return bool(self._addresses_for(source)) or any(name.encode() in data for name in self._names())

    def async_send(
        self,
        out: DNSOutgoing,
        addr: str | None = None,
        port: int = MDNS_PORT,
        v6_flow_scope: tuple[()] | tuple[int, int] = (),
        transport: Any = None,
    ) -> None:
        """Send a message with only those addresses that belong to the receiver's link. Other networks get nothing."""
        for sender in [transport] if transport else self.engine.senders:
            place = sender.sock_name if addr is None else (addr, port, *v6_flow_scope)
            if addresses := self._addresses_for(place):
                super().async_send(_with_only(addresses, out), addr, port, v6_flow_scope, sender)

    def _addresses_for(self, name: tuple[Any, ...]) -> frozenset[bytes]:
        """Return what a socket address may be told."""
        return self.lan.addresses_for(name[0], scope=name[3] if len(name) == 4 else 0)


class _Filter(asyncio.DatagramProtocol):
    """Passes the wanted datagrams of a socket on to zeroconf's protocol."""

    def __init__(self, protocol: Any, is_wanted: Callable[[bytes, tuple[Any, ...]], bool]) -> None:
        self._protocol = protocol
        self._is_wanted = is_wanted

    def datagram_received(self, data: bytes, addr: tuple[Any, ...]) -> None:
        if self._is_wanted(data, addr):
            self._protocol.datagram_received(data, addr)

    def error_received(self, exc: Exception) -> None:
        self._protocol.error_received(exc)

    def connection_lost(self, exc: Exception | None) -> None:
        self._protocol.connection_lost(exc)


def _with_only(addresses: Collection[bytes], message: DNSOutgoing) -> DNSOutgoing:
    """Return a copy of a message without the records of other addresses."""

    def is_kept(record: DNSRecord) -> bool:
        return not isinstance(record, DNSAddress) or record.address in addresses

    copy = DNSOutgoing(message.flags, message.multicast, message.id)
    copy.questions = message.questions
    copy.answers = [(record, now) for record, now in message.answers if is_kept(record)]
    copy.authorities = message.authorities
    copy.additionals = [record for record in message.additionals if is_kept(record)]
    return copy
