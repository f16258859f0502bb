"""For authors of network plugins: fake hosts that share an in-memory ledger, and the conformance check."""

from __future__ import annotations

import asyncio
import hashlib
import socket
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping
from copy import deepcopy
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from typing import Any

from kairos_core.crypto.identity import Identity
from kairos_core.errors import NetworkError
from kairos_core.interfaces import Network, NetworkHost, PeerLink
from kairos_core.model import Address, Attachment, PeerId


class SharedLedger:
    """A shared in-memory ledger with the entries, leases and addresses of fake nodes. Changes apply immediately."""

    def __init__(self, token: str = "a token for tests") -> None:
        self.topics: dict[str, dict[PeerId, Mapping[str, Any]]] = {}
        self.leases: dict[IPv4Network, dict[IPv4Address, PeerId]] = {}
        self.links: dict[PeerId, PeerLink] = {}
        self._token = token
        self._waiting: set[asyncio.Event] = set()

    def host(self, number: int, address: Address | None = None, directory: Path | None = None) -> FakeNetworkHost:
        """Return the fake host of node `number` (0 to 255). Other nodes reach that node at the given address."""
        identity = Identity(bytes([number]) * 32)
        self.link(PeerLink(identity.peer_id, address, alive=True))
        return FakeNetworkHost(self, identity, directory or Path(tempfile.gettempdir()))

    def link(self, link: PeerLink) -> None:
        """Set a node's link state, as the other nodes see it."""
        self.links[link.peer] = link
        self.notify()

    def write(self, topic: str, author: PeerId, value: Mapping[str, Any] | None) -> None:
        """Write a ledger entry as the given author. A test may write any value for any node."""
        entries = self.topics.setdefault(topic, {})
        if value is None:
            entries.pop(author, None)
        else:
            entries[author] = deepcopy(dict(value))
        self.notify()

    def lease(self, pool: IPv4Network, address: IPv4Address, holder: PeerId) -> None:
        """Lease an IP address to a node, even if another node holds that address."""
        self.leases.setdefault(pool, {})[address] = holder
        self.notify()

    def secret(self, purpose: str) -> bytes:
        return hashlib.sha256(f"{self._token}\0{purpose}".encode()).digest()

    def notify(self) -> None:
        for event in self._waiting:
            event.set()

    async def changes(self, event: asyncio.Event) -> AsyncIterator[None]:
        try:
            while True:
                await event.wait()
                event.clear()
                yield
        finally:
            self._waiting.discard(event)

    def subscribe(self) -> AsyncIterator[None]:
        event = asyncio.Event()
        self._waiting.add(event)
        return self.changes(event)


class FakeNetworkHost(NetworkHost):
    """A fake node for a network plugin, backed by a SharedLedger. `drops` counts what the plugin rejected."""

    def __init__(self, ledger: SharedLedger, identity: Identity, directory: Path) -> None:
        self.ledger = ledger
        self.identity = identity
        self.state_directory = directory
        self.drops: Counter[str] = Counter()
        self.guests: dict[IPv4Address, str] = {}

    def secret(self, purpose: str) -> bytes:
        return self.ledger.secret(purpose)

    def publish(self, topic: str, value: Mapping[str, Any] | None) -> None:
        self.ledger.write(topic, self.identity.peer_id, value)

    def published(self, topic: str) -> Mapping[PeerId, Mapping[str, Any]]:
        return dict(self.ledger.topics.get(topic, {}))

    def links(self) -> tuple[PeerLink, ...]:
        return tuple(link for peer, link in self.ledger.links.items() if peer != self.identity.peer_id)

    async def lease(self, pool: IPv4Network, wanted: IPv4Address | None = None, *, guest: str = "") -> IPv4Address:
        taken = self.ledger.leases.get(pool, {})
        held = [address for address, holder in taken.items() if holder == self.identity.peer_id]
        mine = [address for address in held if self.guests.get(address, "") == guest]
        free = (address for address in pool.hosts() if address not in taken)
        if wanted is not None and (wanted not in taken or wanted in mine):
            address = wanted
        else:
            address = mine[0] if mine else next(free, IPv4Address(0))
        if address not in pool:
            raise NetworkError(f"all addresses of {pool} are taken; use a larger pool")
        self.ledger.lease(pool, address, self.identity.peer_id)
        if guest:
            self.guests[address] = guest
        return address

    def release(self, pool: IPv4Network, guest: str) -> None:
        for address in [address for address, name in self.guests.items() if name == guest]:
            del self.guests[address]
            self.ledger.leases.get(pool, {}).pop(address, None)
            self.ledger.notify()

    def leases(self, pool: IPv4Network) -> Mapping[IPv4Address, PeerId]:
        return dict(self.ledger.leases.get(pool, {}))

    def changes(self) -> AsyncIterator[None]:
        return self.ledger.subscribe()

    def dropped(self, drop: str, count: int = 1) -> None:
        self.drops[drop] += count


async def check_network(make: Callable[[], Network]) -> None:
    """Check that a network plugin sets up its network, returns a valid `Attachment`, cleans up, and can start again.

    Creates real interfaces, so it needs the same privileges as the network. Raises AssertionError.
    """
    with tempfile.TemporaryDirectory() as directory:  # in a shared directory, the sockets of two checks would collide
        host = SharedLedger().host(1, directory=Path(directory))
        for _ in range(2):  # a node detaches and attaches again, for example after losing its address
            await _check_one_attachment(make(), host)
        network = make()
        for _ in range(2):  # also the same object
            await _check_one_attachment(network, host)


async def _check_one_attachment(network: Network, host: FakeNetworkHost) -> None:
    interfaces = _interfaces()
    tasks = asyncio.all_tasks()
    async with network.attach(host) as attachment:
        _check_attachment(attachment)
        _check_secrets(host)
    assert _interfaces() == interfaces, f"interfaces before {interfaces}, after leaving {_interfaces()}"
    left = asyncio.all_tasks() - tasks
    assert not left, f"still running after leaving: {left}"


def _check_attachment(attachment: Attachment) -> None:
    assert isinstance(attachment, Attachment), f"attach gave {attachment!r}, not an Attachment"
    if attachment.interface is not None:
        assert attachment.interface in _interfaces(), f"there is no interface {attachment.interface!r}"
    if attachment.node_ip is not None:
        ip_address(attachment.node_ip)
    names = [manifest.name for manifest in attachment.manifests]
    assert len(names) == len(set(names)), f"two manifests have the same name: {names}"


def _check_secrets(host: FakeNetworkHost) -> None:
    """Check that no ledger entry holds a key derived from the node's private key. All members can read the ledger."""
    published = repr(host.ledger.topics)
    for purpose in ("vpn", "sealing"):
        private = host.identity.exchange_key(purpose).private_bytes_raw()
        assert repr(private) not in published, "a private key was published"
        assert private.hex() not in published, "a private key was published"


def _interfaces() -> set[str]:
    return {name for _, name in socket.if_nameindex()}
