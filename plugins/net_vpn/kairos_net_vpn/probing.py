"""NAT probing for the VPN. The requests are in the ledger, and the data plane takes over the socket of each path."""

from __future__ import annotations

import socket
from contextlib import suppress

from kairos_core import Address, NetworkError, NetworkHost
from kairos_net_vpn.host.device import new_udp
from kairos_net_vpn.host.socket_marks import mark_socket
from kairos_net_vpn.members.statistics import DeadPeerDetection
from kairos_net_vpn.supervision.supervisor import DataPlaneSupervisor
from kairos_sdk.overlay.entries import VPN_TOPIC
from kairos_sdk.probing.prober import Prober
from kairos_sdk.probing.requests import Request, encode_request, member_id, read_requests
from kairos_sdk.probing.service import ProbedService
from kairos_sdk.probing.view import View

TOPIC = "vpn-probing"
"""The topic of the requests for NAT probing on the VPN's port. It is empty while all members are at one site."""

SILENCE = 3.0
"""Seconds without an answer after which a direct path counts as lost. The data plane has sent three PINGs by then."""


class VpnProbing(ProbedService):
    """Connects a `Prober` to the ledger and the data plane. `family` is that of the data plane's own socket."""

    name = "VPN"

    def __init__(self, host: NetworkHost, supervisor: DataPlaneSupervisor, family: socket.AddressFamily) -> None:
        self.secret = host.secret("probing")
        self._host = host
        self._supervisor = supervisor
        self._family = family
        self._keys: dict[bytes, bytes] = {}  # the VPN's public keys by member ID; a dialer may not be alive here yet
        self._dead_peers = DeadPeerDetection()
        self._noted_at = 0.0
        self._published: Request | None = None

    async def run(self) -> None:
        """Probe until cancelled."""
        try:
            await Prober(self).run()
        finally:
            with suppress(NetworkError):
                self.publish(None)

    async def observe(self, *, is_urgent: bool) -> View | None:
        host = self._host
        is_in_doubt = any(seconds < SILENCE for seconds in self._dead_peers.unanswered(self._noted_at).values())
        if is_urgent or is_in_doubt:
            await self._supervisor.stats()
        own_host = host.probing_host()
        if own_host is None:
            return None
        live = {link.peer for link in host.links() if link.alive}
        keys = ((peer, entry.get("key")) for peer, entry in host.published(VPN_TOPIC).items())
        self._keys = {member_id(peer): key for peer, key in keys if isinstance(key, bytes)}
        lacking = {key for key, peer in self._supervisor.peers.items() if peer.eager} - self._direct_keys()
        return View(
            me=member_id(host.identity.peer_id),
            own=Request(host=own_host, is_symmetric=host.external_address is None, is_bridge=host.is_bridge),
            live=read_requests(host.published(TOPIC), live),
            indirect=frozenset(member for member, key in self._keys.items() if key in lacking),
        )

    def _direct_keys(self) -> set[bytes]:
        stats = self._supervisor.last_stats
        if stats is None:
            return set()
        if self._supervisor.last_stats_at != self._noted_at:
            self._noted_at = self._supervisor.last_stats_at
            self._dead_peers.note(stats, self._noted_at)
        silent = self._dead_peers.unanswered(self._noted_at)
        return {peer.key for peer in stats.peers if peer.path == "direct" and silent.get(peer.key, 0.0) < SILENCE}

    def publish(self, request: Request | None) -> None:
        if request != self._published:
            self._host.publish(TOPIC, encode_request(request) if request else None)
            self._published = request

    async def outside_of(self, udp: socket.socket) -> Address | None:
        return await self._host.outside_of(udp)

    def new_socket(self) -> socket.socket:
        return new_udp(self._family)

    def add_path(self, member: bytes, udp: socket.socket, remote: Address) -> None:
        with udp:
            if member in self._keys:
                mark_socket(udp)  # an exit node may be chosen later, and the data plane cannot set a mark
                self._supervisor.add_path(self._keys[member], udp)
