"""Compares the members in the DHT with the node's peers: starts searches, and reports those that do not answer."""

from __future__ import annotations

import asyncio

from kairos_core import Address, DiscoveryHost
from kairos_discovery_dht.address_record import Record
from kairos_discovery_dht.krpc import is_in_a_lan
from kairos_discovery_dht.policy import PROBING_TOPIC, Policy
from kairos_discovery_dht.record_ids import RecordOwners, author, is_of_bridge
from kairos_discovery_dht.rendezvous import BLOCKED_AFTER, SEARCH_INTERVAL, Rendezvous

SOURCE = "the DHT"

DEFAULT_PORT = 7373
"""The port of a node whose configuration names none."""


class MemberWatch:
    """Passes the node's state to the DHT's state machine, and the listed members back."""

    def __init__(self, host: DiscoveryHost, rendezvous: Rendezvous, policy: Policy) -> None:
        self.moved = asyncio.Event()
        """Set when this machine's addresses change."""
        self._host = host
        self._rendezvous = rendezvous
        self._policy = policy
        self._local_hosts = host.local_hosts
        self._inputs: object = None
        self._live = RecordOwners((), host.addresses_of)
        self._known = self._live
        self._of_former_peers: set[Record] = set()
        self._knock_turn = 0
        self._tried_forwards: dict[Address, int] = {}  # with the turn of the last attempt
        self._reported: frozenset[Address] | None = frozenset()

    def observe(self, now: float, unix_now: float) -> None:
        """Look at the node's peers and addresses. Call this about once a second."""
        host = self._host
        rendezvous = self._rendezvous
        own_hosts = rendezvous.external_hosts
        inputs = (host.live_peers, len(host.peers), own_hosts, self._knock_turn)
        if inputs != self._inputs:
            self._inputs = inputs
            self._live = RecordOwners(host.live_peers, host.addresses_of, own_hosts)
            self._set_known(RecordOwners(host.peers, host.addresses_of, own_hosts))
            rendezvous.set_live(self._live, now, unix_now)
        rendezvous.set_lost(host.lost_peers, now)
        if host.local_hosts != self._local_hosts:
            self._local_hosts = host.local_hosts
            rendezvous.search(now)
            self.moved.set()
        self._knock(unix_now)
        self._try_forwarded_ports()

    def _set_known(self, known: RecordOwners) -> None:
        """Remember the records of peers that the node has dropped: a removed machine stays listed for a while."""
        self._of_former_peers = {
            record
            for record in self._rendezvous.listed()
            if (record in self._of_former_peers or self._known.own(record)) and not known.own(record)
        }
        self._known = known

    def _knock(self, unix_now: float) -> None:
        """Hole-punch to the listed nodes that do not answer.

        Both sides must send before a router forgets the first datagram, so all nodes do it at the same times of day.
        """
        interval = SEARCH_INTERVAL if self._rendezvous.is_lonely else 2 * self._policy.steady
        turn = int(unix_now / interval)
        if turn == self._knock_turn:
            return
        self._knock_turn = turn
        if self._rendezvous.is_listed:  # otherwise the other side does not know this node's address
            for record in self._rendezvous.listed():
                if record.address is not None and not self._live.own(record):
                    self._host.knock(record.address)

    def _try_forwarded_ports(self) -> None:
        """Knock at the nodes' own port of each other site that does not answer, once in each turn.

        A router that changes source ports hides a forwarded port from the DHT, so no record names it.
        """
        own_hosts = self._rendezvous.external_hosts
        ports = {DEFAULT_PORT} if self._host.is_bridge else {DEFAULT_PORT, self._host.port}
        forwards: set[Address] = set()
        for record in self._rendezvous.listed():
            if record.address is None or record.address.is_ipv6 or record.address.host in own_hosts:
                continue
            self._host.has_other_sites = True
            if record.address.port not in ports and not is_of_bridge(record) and not self._live.own(record):
                forwards.update(Address(record.address.host, port) for port in ports)
        for address in forwards:
            if self._tried_forwards.get(address) != self._knock_turn:
                self._host.knock(address)
        self._tried_forwards = dict.fromkeys(forwards, self._knock_turn)

    def sees_other_site(self) -> bool:
        """Return True if a member may be behind another NAT, or a peer has found such a member."""
        host = self._host
        outside = self._rendezvous.outside
        if outside is None or outside.is_ipv6:
            return False
        if not host.live_peers.isdisjoint(host.published(PROBING_TOPIC)):
            return True
        ipv4 = {each: each.address for each in self._rendezvous.listed() if each.address and not each.address.is_ipv6}
        elsewhere = [record for record, address in ipv4.items() if address.host != outside.host]
        if not elsewhere:
            return False
        # A neighbor's record may still have the router's previous address.
        without_nat = [peer for peer, address in host.direct_peers.items() if address.is_ipv6 or is_in_a_lan(address)]
        return not all(map(RecordOwners(without_nat, host.addresses_of).own, elsewhere))

    def report(self, *, is_reading: bool) -> None:
        """Tell the node which listed members have not answered. `is_reading`: there may be more."""
        unanswered = self._unanswered()
        report = None if is_reading and not unanswered else unanswered
        if report != self._reported:
            self._reported = report
            self._host.report_unanswered(SOURCE, report)

    def _unanswered(self) -> frozenset[Address]:
        """Return one address of each such node, IPv4 if it has one."""
        host = self._host
        if self._rendezvous.unanswered >= BLOCKED_AFTER and not host.is_waiting:
            return frozenset()  # this machine is offline, so no command needs to wait
        # The status already shows known peers that are offline. But a bridge that has moved must wait for them.
        met = self._live if host.is_bridge and host.is_alone else self._known
        addresses: dict[bytes, Address] = {}
        for record in self._rendezvous.listed():
            if record in self._of_former_peers and not host.is_alone:
                continue
            if record.address is not None and not is_of_bridge(record) and not met.own(record):
                addresses.setdefault(author(record), record.address)
        return frozenset(addresses.values())
