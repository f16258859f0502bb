"""The main loop of the data plane: one thread that blocks only in poll.

The agent opens the file descriptors and keeps copies, so the device and its routes outlive this process. This process
in turn outlives a killed agent, and the next agent takes it over: see `control`.

With few descriptors, poll is 4 % faster than epoll. `FileIO.readinto` and `sendto` each take a microsecond less than
`os.readv` and `sendmsg`. Packets reset no timers: a timer checks its condition when it fires.
"""

from __future__ import annotations

import base64
import errno
import ipaddress
import os
import select
import socket
import sys
import time
from functools import partial

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from kairos_core import Prefix
from kairos_net_vpn.dataplane import messages
from kairos_net_vpn.dataplane.busy_polling import BusyPoll
from kairos_net_vpn.dataplane.confinement import shut_files
from kairos_net_vpn.dataplane.control import ControlChannel, Handover
from kairos_net_vpn.dataplane.inbound import InboundPipeline
from kairos_net_vpn.dataplane.messages import (
    AddPath,
    Ask,
    Configure,
    DataPlaneReady,
    ForgetPeer,
    Moved,
    PeerStats,
    SetPeer,
    SetPods,
    Stats,
)
from kairos_net_vpn.dataplane.outbound import OutboundPipeline
from kairos_net_vpn.dataplane.probed_paths import ProbedPaths
from kairos_net_vpn.dataplane.program import name_of_program
from kairos_net_vpn.dataplane.relay_socket import RelaySocket
from kairos_net_vpn.dataplane.tun import Tun
from kairos_net_vpn.dataplane.tunnel import Tunnel
from kairos_net_vpn.host.offloads import Offloads, has_aes
from kairos_net_vpn.host.prefixes import Inside
from kairos_net_vpn.peers.endpoints import Endpoints
from kairos_net_vpn.peers.handshakes import Environment
from kairos_net_vpn.peers.path_selection import UnderlayFacts
from kairos_net_vpn.peers.peer import Endpoint, Peer, PeerState
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.records.timers import NEVER
from kairos_net_vpn.wireguard.noise import LocalKeys

_now = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
"""Returns monotonic seconds. This clock also counts suspend time, so sessions age as they do for the peers."""

DEVICE_GONE = 3
"""The exit code after the TUN device was deleted."""


class DataPlane:
    """Runs the data plane's event loop and makes its system calls. The protocol logic is in `Tunnel`."""

    def __init__(self, control: ControlChannel, tun: int, udp: socket.socket) -> None:
        self._control = control
        self._tun = tun
        self._udp = udp
        self._endpoints = Endpoints(udp.family)
        self._peers: dict[bytes, SetPeer] = {}
        self._poller = control.poller
        self._polling = BusyPoll(self._poller.poll, _now)
        for source in (tun, udp.fileno()):
            os.set_blocking(source, False)

    def run(self) -> int:
        """Forward packets until the agent requests an exit, or has been absent for too long. Return the exit code."""
        code = name_of_program()
        configure = self._control.configuration()
        if configure is None:
            return 0
        self._tunnel = self._build(configure)
        self._control.drops = drops = self._tunnel.drops
        self._device = Tun(self._tun, configure.allowed, drops)
        self._underlay = RelaySocket(self._udp, configure.allowed, self._tunnel, _now)
        self._probed = ProbedPaths(self._underlay, self._poller)
        self._outbound = OutboundPipeline(self._tunnel, self._device, self._underlay)
        self._inbound = InboundPipeline(self._tunnel, self._device, self._underlay, self._outbound)
        self._poller.register(self._tun, select.POLLIN)
        self._poller.register(self._udp.fileno(), select.POLLIN)
        warn(shut_files(sys.path))
        handover = Handover(self._tun, self._udp.fileno(), configure.digest(), code)
        self._control.accept_claims(handover, configure.timing.linger)
        self._control.reply(DataPlaneReady(code))
        for message in self._control.early_messages:
            self._handle_message(message)
        try:
            self._serve()
        except OSError as error:
            if error.errno in (errno.EBADFD, errno.ENODEV):
                return DEVICE_GONE
            raise
        finally:
            self._leave()
        return 0

    def _leave(self) -> None:
        """Close all descriptors. The control socket is closed last: its EOF tells the agent the TUN device is free."""
        os.close(self._tun)
        self._udp.close()
        self._control.close()

    def _build(self, configure: Configure) -> Tunnel:
        self._uses_aes = configure.allowed.aes and has_aes()
        local = LocalKeys(X25519PrivateKey.from_private_bytes(configure.private_key), configure.psk)
        inside = self._inside(configure)
        return Tunnel(
            local,
            inside=inside,
            mtu=configure.mtu,
            timing=configure.timing,
            environment=Environment(os.urandom, time.time, self._endpoints.host_of),
            facts=UnderlayFacts(
                headers=self._endpoints.header_size,
                describe=self._endpoints.format,
                loops=self._loops,
                is_detour=self._endpoints.is_detour,
            ),
            chacha=not self._uses_aes,
        )

    def _loops(self, endpoint: Endpoint) -> bool:
        """Return True if an endpoint is a VPN or pod address, so that datagrams to it would loop into the tunnel."""
        address = self._endpoints.address_of(endpoint)
        return self._tunnel.table.inside.holds(address) or self._tunnel.table.find_pod(address) is not None

    def _inside(self, configure: Configure) -> Inside:
        addresses: list[ipaddress.IPv4Address | ipaddress.IPv6Address] = [ipaddress.IPv4Address(configure.address)]
        subnets: list[Prefix] = [ipaddress.IPv4Network(configure.subnet)]
        if configure.ipv6:
            interface = ipaddress.IPv6Interface(configure.ipv6)
            addresses.append(interface.ip)
            subnets.append(interface.network)
        return Inside(
            frozenset(address.packed for address in addresses),
            tuple(subnets),
            _prefixes(configure.routes),
            self._udp.getsockname()[1],
        )

    def _serve(self) -> None:  # noqa: PLR0912 - a helper would add a call for each packet
        """Handle packets, messages and timers until shutdown. Raises OSError if the TUN device was deleted."""
        # The loop runs for every packet, and a local name is faster than an attribute.
        tunnel = self._tunnel
        control = self._control
        polling = self._polling
        inbound = self._inbound
        outbound = self._outbound
        feedback = self._inbound.feedback
        wait_inbound = polling.wait_inbound
        wait_outbound = polling.wait_outbound
        wait = polling.wait
        tun = self._tun
        udp = self._udp.fileno()
        (handshakes, probes) = tunnel.outboxes
        now = _now()
        has_waited = False
        while not control.is_over:
            if tunnel.wake <= now or feedback.wake <= now or control.ends_at <= now:
                if control.ends_at <= now:
                    return
                self._handle_timers(now)
            if inbound.is_streaming:
                events = wait_inbound()
            elif outbound.is_streaming:
                events = wait_outbound()
            else:
                events = None
            if not events:
                wake = min(tunnel.wake, feedback.wake, control.ends_at)
                events = wait(-1.0 if wake == NEVER else max(0.0, wake - polling.woke))
            for source, event in events:
                if source == udp:
                    inbound.read(polling.woke)
                elif source == tun:
                    # During an inbound stream these frames are its acknowledgements, and two in a datagram cost little
                    # more than one. So skip them once, and read the queued datagrams first.
                    has_waited = inbound.is_streaming and len(events) > 1 and not has_waited
                    if has_waited:
                        continue
                    outbound.read(polling.woke)
                elif source in self._probed.sockets:
                    self._read_probed(source, polling.woke)
                else:
                    for message in control.serve(source, event, _now()):
                        self._handle_message(message)
                if handshakes or probes:
                    self._flush_outbox()
            now = polling.woke

    def _read_probed(self, descriptor: int, now: float) -> None:
        self._underlay.reading = self._probed.sockets[descriptor]
        self._inbound.read(now)
        self._underlay.reading = self._udp

    def _handle_timers(self, now: float) -> None:
        if self._tunnel.wake <= now:
            self._tunnel.handle_timer(now)
            self._flush_outbox()
        if self._inbound.feedback.wake <= now:
            self._inbound.feedback.handle_timer(now)

    def _flush_outbox(self) -> None:
        self._underlay.flush(self._tunnel.take_outbox())

    # -- messages from the agent

    def _handle_message(self, message: messages.Message) -> None:
        try:
            if isinstance(message, SetPeer):
                self._set_peer(message)
            elif isinstance(message, ForgetPeer):
                self._tunnel.forget_peer(message.key)
                self._probed.remove(message.key)
                self._peers.pop(message.key, None)
            elif isinstance(message, AddPath):
                self._add_path(message.key)
            elif isinstance(message, SetPods):
                self._tunnel.table.set_own_pods(_prefixes(message.own))
            elif isinstance(message, Moved):
                self._tunnel.announce_move(_now())
            elif isinstance(message, Ask):
                self._control.reply(self._stats(_now()))
        except ValueError:  # the message contains an invalid address or key
            self._tunnel.drops[VpnDrop.BAD_MESSAGE] += 1

    def _add_path(self, key: bytes) -> None:
        udp = self._control.passed_socket
        self._control.passed_socket = None
        if udp is None:
            self._tunnel.drops[VpnDrop.BAD_MESSAGE] += 1
        elif key in self._peers:
            self._probed.add(key, udp)
            self._set_peer(self._peers[key])
        else:
            udp.close()

    def _set_peer(self, message: SetPeer) -> None:
        probed = self._probed.endpoints.get(message.key)
        endpoints = self._endpoints.parse_all(message.endpoints)
        state = PeerState(
            message.key,
            (probed, *endpoints) if probed else endpoints,
            frozenset(ipaddress.ip_address(address).packed for address in message.addresses),
            message.eager,
            _prefixes(message.routes),
            _prefixes(message.standby),
            records=message.records,
            psk=message.psk,
            keepalive=message.keepalive,
            pods=_prefixes(message.pods),
        )
        try:
            self._tunnel.set_peer(state, _now())
        except Refused as refused:
            self._tunnel.drops[refused.drop] += 1
        else:
            self._peers[message.key] = message

    def _stats(self, now: float) -> Stats:
        peers = tuple(
            PeerStats(
                peer.remote.public,
                self._endpoints.format(peer.endpoint) if peer.endpoint and not peer.relay else None,
                None if peer.last_handshake is None else now - peer.last_handshake,
                peer.sent,
                peer.received,
                peer.refused,
                *self._path(peer),
                awaits_answer=peer.awaits_answer,
            )
            for peer in self._tunnel.table
        )
        device = self._device
        underlay = self._underlay
        used = Offloads(device.vnet, device.tso, device.uso, underlay.gso, underlay.gro, self._uses_aes)
        drops = {drop.value: count for drop, count in self._tunnel.drops.items()}
        for key in self._probed.endpoints:  # these peers see a port that is closed to all others
            self._tunnel.paths.forget(key)
        return Stats(peers, drops, used, self._tunnel.paths.reflexive_endpoints())

    def _path(self, peer: Peer) -> tuple[str | None, int | None]:
        """Return how a peer is reached (directly or through a relay) and the path MTU, for the peer's statistics."""
        if peer.relay is not None:
            return f"relay {base64.b64encode(peer.relay).decode()}", None
        if peer.endpoint is not None and self._endpoints.is_detour(peer.endpoint):
            return "detour", peer.path.mtu.found
        return "direct" if peer.endpoint else None, peer.path.mtu.found


def _prefixes(texts: tuple[str, ...]) -> tuple[Prefix, ...]:
    return tuple(map(ipaddress.ip_network, texts))


def warn(refusals: list[str]) -> None:
    """Write to standard error which privileges the kernel refused to drop."""
    if refusals:
        sys.stderr.write(f"the VPN's data plane could not drop all privileges: {'; '.join(refusals)}\n")
