"""The node's implementation of `DiscoveryHost`."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kairos_core.crypto.keyring import Keyring
from kairos_core.interfaces import DiscoveryHost, RendezvousNames
from kairos_core.interfaces.discovery_host import Receive, Send
from kairos_core.model import Address, PeerId
from kairos_core.runtime.gossip_driver import GossipDriver
from kairos_core.runtime.plugin_hosts import BARE, NodeCallbacks, publish_topic, read_topic
from kairos_core.runtime.transport_host import NodeTransportHost

if TYPE_CHECKING:
    from kairos_core.runtime.sessions import Sessions


ALONE = 30.0
"""Seconds without any peer after which the clock-free name is announced too: our clock may be wrong.

Observers can recognize the network by that name. A node without a cluster still announces it at once, even if it has
peers: machines with the same wrong clock would otherwise create a second cluster before the first could find them.
"""


@dataclass(frozen=True, slots=True)
class SharedResources:
    """The node's resources that are shared with discovery plugins."""

    host: NodeTransportHost
    send: Send
    knock: Callable[[Address], None]
    state_directory: Path
    seen: Callable[[Address | None], None] = lambda _: None
    sessions: Sessions | None = None

    @contextlib.contextmanager
    def lane(self, receive: Receive) -> Iterator[Send]:
        """Share the node's UDP socket with a discovery plugin. Raises NetworkError if another plugin uses it."""
        with self.host.lane(receive):
            yield self.send


class NodeDiscoveryHost(DiscoveryHost):
    """Gives a discovery plugin this node's port, and the names that it must announce so that peers find this node."""

    def __init__(  # noqa: PLR0913 - the last two are optional
        self,
        keyring: Keyring,
        driver: GossipDriver,
        port: int,
        found: Callable[[Address], None],
        loan: SharedResources | None = None,
        *,
        around: NodeCallbacks = BARE,
    ) -> None:
        self.port = port
        self._keyring = keyring
        self._driver = driver
        self._found = found
        self._shared = loan
        self._sessions = loan.sessions if loan is not None else None
        self._started = time.monotonic()
        self._callbacks = around

    @property
    def is_waiting(self) -> bool:
        return self._callbacks.waits()

    @property
    def is_needed(self) -> bool:
        return self._callbacks.goes_on()

    @property
    def mapped(self) -> Address | None:
        return self._callbacks.mapped(self.port)

    @property
    def is_alone(self) -> bool:
        return self._driver.gossip.membership.size == 1

    @property
    def me(self) -> PeerId | None:
        return self._driver.me

    @property
    def peers(self) -> Collection[PeerId]:
        return self._driver.gossip.membership.members.keys()

    @property
    def live_peers(self) -> frozenset[PeerId]:
        return self._driver.gossip.membership.alive_peers

    @property
    def direct_peers(self) -> Mapping[PeerId, Address]:
        alive = self._driver.gossip.membership.alive()
        return {member.peer: member.last_source for member in alive if member.is_direct and member.last_source}

    @property
    def lost_peers(self) -> frozenset[PeerId]:
        dead = self._driver.gossip.membership.dead.values()
        return frozenset(member.peer for member in dead if not self._callbacks.lan.has_member(member))

    def addresses_of(self, peer: PeerId) -> Collection[Address]:
        member = self._driver.gossip.membership.members.get(peer)
        return tuple(member.candidates) if member is not None else ()

    @property
    def local_hosts(self) -> tuple[str, ...]:
        return tuple(each.host for each in self._callbacks.lan.addresses)

    @property
    def is_bridge(self) -> bool:
        return self._callbacks.is_bridge

    def report_unanswered(self, source: str, addresses: Collection[Address] | None) -> None:
        if self._callbacks.listed is not None:
            self._callbacks.listed.report(source, addresses, time.monotonic())
            self._driver.wake()

    @property
    def state_directory(self) -> Path | None:
        return self._shared.state_directory if self._shared is not None else None

    def names(self) -> RendezvousNames:
        is_alone = time.monotonic() - self._started > ALONE and not self._driver.gossip.membership.alive()
        is_searching = is_alone or self._callbacks.may_create_cluster()
        rendezvous = self._keyring.rendezvous(self._driver.clock.now(), join=is_searching)
        return RendezvousNames(rendezvous.announce, rendezvous.accept)

    async def changed(self) -> None:
        before = self.names()
        while self.names() == before:  # the names depend on the wall clock, so poll
            now = self._driver.clock.now()
            await asyncio.sleep(min(10.0, max(0.1, self._keyring.epoch_ends(now) - now)))

    def found(self, address: Address) -> None:
        self._found(address)

    def knock(self, address: Address) -> None:
        (self._shared.knock if self._shared is not None else self._found)(address)

    def seen(self, address: Address | None) -> None:
        if self._shared is not None:
            self._shared.seen(address)

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        publish_topic(self._driver, topic, value)

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        return read_topic(self._driver, topic)

    def dropped(self, drop: str) -> None:
        self._driver.gossip.drops[drop] += 1

    def secret(self, purpose: str) -> bytes:
        return self._keyring.secret("discovery " + purpose)

    @property
    def can_add_paths(self) -> bool:
        return self._sessions is not None and self._sessions.can_add_paths

    def add_path(self, udp: socket.socket, remote: Address) -> Callable[[], None]:
        return self._sessions.add_path(udp, remote) if self._sessions is not None else super().add_path(udp, remote)

    def lane(self, receive: Receive) -> contextlib.AbstractContextManager[Send]:
        return self._shared.lane(receive) if self._shared is not None else super().lane(receive)
