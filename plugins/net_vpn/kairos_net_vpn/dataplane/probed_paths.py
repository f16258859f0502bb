"""The sockets that NAT probing has connected to peers. They belong to the data plane, so they outlive the agent."""

from __future__ import annotations

import select
import socket

from kairos_net_vpn.dataplane.underlay import Underlay
from kairos_net_vpn.peers.peer import Endpoint

MAX_PATHS = 256
"""Sockets that are kept; the oldest is closed first. Each makes `poll` slower."""


class ProbedPaths:
    """Keeps at most one socket for each peer, and registers it for sending and receiving."""

    def __init__(self, underlay: Underlay, poller: select.poll) -> None:
        self.sockets: dict[int, socket.socket] = {}
        """By file descriptor."""
        self.endpoints: dict[bytes, Endpoint] = {}
        """By the peer's public key."""
        self._underlay = underlay
        self._poller = poller

    def add(self, key: bytes, udp: socket.socket) -> None:
        """Take over a connected socket, in place of the peer's previous one."""
        endpoint = udp.getpeername()
        for replaced in [each for each, known in self.endpoints.items() if each == key or known == endpoint]:
            self.remove(replaced)
        if len(self.endpoints) >= MAX_PATHS:
            self.remove(next(iter(self.endpoints)))
        self.endpoints[key] = endpoint
        self.sockets[udp.fileno()] = udp
        self._underlay.add_socket(endpoint, udp)
        self._poller.register(udp, select.POLLIN)

    def remove(self, key: bytes) -> None:
        """Close a peer's socket, if it has one."""
        if key in self.endpoints:
            with self._underlay.remove_socket(self.endpoints.pop(key)) as udp:
                self._poller.unregister(udp)
                del self.sockets[udp.fileno()]
