"""NAT probing for the node's own transport. Live peers exchange their requests in the ledger, others in the DHT."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from kairos_core import Address, DiscoveryHost, PeerId
from kairos_discovery_dht.external_address import query_external_address
from kairos_discovery_dht.policy import PROBING_TOPIC
from kairos_discovery_dht.probing_slots import read_slots, write_slot
from kairos_discovery_dht.record_ids import RecordOwners, author
from kairos_discovery_dht.rendezvous import Rendezvous
from kairos_sdk.probing.prober import Prober
from kairos_sdk.probing.requests import Request, encode_request, is_public, member_id, read_requests
from kairos_sdk.probing.service import ProbedService
from kairos_sdk.probing.view import PUNCH_TIME, Durations, View

MAX_PATHS = 128
"""Sockets of probed paths. Above this, the one that was used longest ago is closed."""

UNUSED_TIME = 300.0
"""Seconds after which an unused path is closed. Until then a stream may still use it."""


class _Path(NamedTuple):
    member: bytes
    close: Callable[[], None]
    used_at: float


class GossipProbing(ProbedService):
    """Connects a `Prober` to the DHT and the node. `now` is the DHT's clock, and `wake` runs its timers."""

    name = "gossip"

    def __init__(
        self, host: DiscoveryHost, rendezvous: Rendezvous, now: Callable[[], float], wake: Callable[[], None]
    ) -> None:
        assert host.me is not None
        self.secret = host.secret("probing")
        self._host = host
        self._me = member_id(host.me)
        self._rendezvous = rendezvous
        self._now = now
        self._wake = wake
        self._view: View | None = None
        self._published: Request | None = None
        self._silent = Durations()
        self._neighbor_asks = False
        self._wanted_by_neighbors: set[str] = set()
        self._paths: dict[Address, _Path] = {}

    @property
    def own_host(self) -> str | None:
        """This node's public IPv4 address. None if fewer than two DHT hosts can tell the kind of NAT."""
        outside = self._rendezvous.outside
        if outside is None or not is_public(outside.host):
            return None
        return outside.host if len({each.host for each in self._rendezvous.mirrors}) > 1 else None

    @property
    def hosts_beyond_probing(self) -> frozenset[str]:
        """The sites that do not answer, if both their NAT and this node's are symmetric."""
        view = self._view
        if view is None or not view.own.is_symmetric:
            return frozenset()
        return view.silent_hosts & {each.host for each in view.listed.values() if each.is_symmetric}

    async def run(self) -> None:
        """Probe until cancelled. The paths stay open, so that the node can still say goodbye on them."""
        try:
            await Prober(self).run()
        finally:
            write_slot(self._rendezvous.ipv4_lists, self._me, None, time.time())

    async def observe(self, *, is_urgent: bool) -> View | None:
        direct = self._host.direct_peers
        own_host = self.own_host
        self._view = self._make_view(own_host, self._host.live_peers.difference(direct)) if own_host else None
        self._close_unused(set(direct.values()), self._view.indirect if self._view else frozenset())
        return self._view

    def _make_view(self, own_host: str, relayed: frozenset[PeerId]) -> View:
        host = self._host
        live = RecordOwners(host.live_peers, host.addresses_of)
        hosts = {each: each.address.host for each in self._rendezvous.listed() if each.address}
        remote = {record: at for record, at in hosts.items() if at != own_host and is_public(at)}
        silent = {author(record): at for record, at in remote.items() if not live.own(record)}
        listed = {}
        self._neighbor_asks = False
        live_ids = set(map(member_id, host.live_peers))
        for member, request in read_slots(self._rendezvous.ipv4_lists, own_host).items():
            if member in live_ids:
                self._neighbor_asks |= member < self._me and request.host == own_host and bool(request.wanted)
            elif member != self._me and silent.get(member, request.host) == request.host:  # or it has moved since
                listed[member] = request
        return View(
            me=self._me,
            own=Request(host=own_host, is_symmetric=self._rendezvous.reports.steady is None, is_bridge=host.is_bridge),
            live=read_requests(host.published(PROBING_TOPIC), host.live_peers),
            listed=listed,
            indirect=frozenset((*map(member_id, relayed), *silent, *listed)),
            silent_hosts=frozenset(silent.values()) - {at for record, at in remote.items() if live.own(record)},
        )

    def publish(self, request: Request | None) -> None:
        slot = None
        awaited: frozenset[str] = frozenset()
        if request is not None and self._view is not None:
            self._follow_neighbors(self._view)
            slot = self._for_silent_members(request, self._view)
            awaited = request.wanted & self._view.silent_hosts
        self._rendezvous.set_awaited(awaited, self._now())
        if write_slot(self._rendezvous.ipv4_lists, self._me, slot, time.time()):
            self._rendezvous.store_ipv4_lists(self._now())
            self._wake()
        if request != self._published:
            self._host.publish(PROBING_TOPIC, encode_request(request) if request else None)
            self._published = request

    def _for_silent_members(self, request: Request, view: View) -> Request | None:
        """Return the part of a request that belongs in the DHT. Slots are few, so one member asks for its site."""
        now = self._now()
        self._silent.update(view.silent_hosts, now)
        wanted = frozenset() if self._neighbor_asks else request.wanted & view.silent_hosts
        if not request.is_symmetric:
            wanted = frozenset(host for host in wanted if self._silent.of(host, now) >= PUNCH_TIME)
        offer = request.offer
        if offer is not None and all(each.host != offer.target for each in view.listed.values()):
            offer = None
        return replace(request, wanted=wanted, offer=offer) if wanted or offer else None

    def _follow_neighbors(self, view: View) -> None:
        """Read the DHT when a neighbor has found a new site there. This node's own turn may be minutes away."""
        wanted = {host for each in view.neighbors for host in each.wanted}
        if wanted - self._wanted_by_neighbors - view.lacking:
            self._rendezvous.search(self._now())
        self._wanted_by_neighbors = wanted

    async def outside_of(self, udp: socket.socket) -> Address | None:
        return await query_external_address(udp, self._rendezvous.mirrors)

    def add_path(self, member: bytes, udp: socket.socket, remote: Address) -> None:
        self._paths[remote] = _Path(member, self._host.add_path(udp, remote), self._now())
        if len(self._paths) > MAX_PATHS:
            self._paths.pop(min(self._paths, key=lambda each: self._paths[each].used_at)).close()

    def _close_unused(self, used: set[Address], indirect: frozenset[bytes]) -> None:
        """Close old paths, but keep the last one to a member that has no other: it may be waiting for approval."""
        last = {path.member: remote for remote, path in self._paths.items() if path.member in indirect}
        now = self._now()
        for remote, path in list(self._paths.items()):
            if remote in used or remote == last.get(path.member):
                self._paths[remote] = path._replace(used_at=now)
            elif now > path.used_at + UNUSED_TIME:
                self._paths.pop(remote).close()
