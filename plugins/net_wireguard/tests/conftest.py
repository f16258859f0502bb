"""Test fixtures: an in-memory fake of the kernel's WireGuard interface, and ledger entries for peers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import Any

import pytest
from kairos_net_wireguard import network
from kairos_net_wireguard.interface import InterfaceSettings, owner_of
from kairos_net_wireguard.kernel_state import KernelPeer, KernelState, PeerChange

from kairos_core import Prefix
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.overlay.topology import Ip


class FakeInterface:
    """A fake WireGuard interface whose state a test may change. The real interface is tested in tests/vm."""

    def __init__(self, settings: InterfaceSettings) -> None:
        self.settings = settings
        self.state: KernelState | None = None
        self.routes: Mapping[Prefix, Ip | None] = {}
        self.made = 0
        self.kernel = KernelReconciler()
        self.configured = 0

    def ensure(self) -> KernelState:
        if self.state is None:
            self.made += 1
            self.state = KernelState(6 + self.made, self.settings.ports[0] or 40000)
        return self.state

    ensure_up = ensure

    def configure(self, index: int) -> None:
        self.configured = index

    def is_up(self) -> bool:
        return self.state is not None

    def apply(self, changes: Iterable[PeerChange]) -> None:
        assert self.state is not None
        self.state = replace(self.state, peers=applied(dict(self.state.peers), changes))

    def gateways(self) -> dict[Prefix, IPv4Address]:
        return {}

    def set_routes(self, wanted: Mapping[Prefix, Ip | None]) -> dict[Prefix, str]:
        self.routes = wanted
        return {}

    def remove(self) -> None:
        self.state = None


def applied(peers: dict[bytes, KernelPeer], changes: Iterable[PeerChange]) -> dict[bytes, KernelPeer]:
    """Apply peer changes like the kernel: an allowed IP moves to the peer to which it was assigned last."""
    for change in changes:
        if change.is_removed:
            del peers[change.key]
            continue
        peer = peers.get(change.key, KernelPeer(change.key))
        told = {name: getattr(change, name) for name in ("psk", "endpoint", "allowed", "keepalive")}
        peers[change.key] = replace(peer, **{name: value for name, value in told.items() if value is not None})
        for key, other in peers.items():
            if key != change.key:
                peers[key] = replace(other, allowed=other.allowed - (change.allowed or frozenset()))
    return peers


@pytest.fixture
def interfaces(monkeypatch: pytest.MonkeyPatch) -> list[FakeInterface]:
    """Make the plugin create fake WireGuard interfaces, and return the list of them in creation order."""
    made: list[FakeInterface] = []

    def make(settings: InterfaceSettings) -> FakeInterface:
        made.append(FakeInterface(settings))
        return made[-1]

    kernel: Any = SimpleNamespace(Interface=make, InterfaceSettings=InterfaceSettings, owner_of=owner_of)
    monkeypatch.setattr(network, "_kernel", lambda: kernel)
    return made


@pytest.fixture(scope="session")
def apply_changes() -> Callable[..., dict[bytes, KernelPeer]]:
    """Return the function that applies WireGuard peer changes like the kernel."""
    return applied
