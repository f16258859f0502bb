"""A kernel's WireGuard interface in memory, in place of the device, and the ledger entries of peers."""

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
from kairos_core.overlay.topology import Ip


class FakeInterface:
    """Keeps what the kernel would; a test may change it as other programs do. The real one passes tests/vm."""

    def __init__(self, settings: InterfaceSettings) -> None:
        self.settings = settings
        self.state: KernelState | None = None
        self.routes: Mapping[Prefix, Ip | None] = {}
        self.made = 0

    def ensure(self) -> KernelState:
        if self.state is None:
            self.made += 1
            self.state = KernelState(6 + self.made, self.settings.ports[0] or 40000)
        return self.state

    ensure_up = ensure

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
    """Change peers as the kernel does: an allowed IP belongs to the peer that was given it last."""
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
    """Let networks make fake interfaces; they are listed in the order of their making."""
    made: list[FakeInterface] = []

    def make(settings: InterfaceSettings) -> FakeInterface:
        made.append(FakeInterface(settings))
        return made[-1]

    kernel: Any = SimpleNamespace(Interface=make, InterfaceSettings=InterfaceSettings, owner_of=owner_of)
    monkeypatch.setattr(network, "_kernel", lambda: kernel)
    return made


@pytest.fixture(scope="session")
def apply_changes() -> Callable[..., dict[bytes, KernelPeer]]:
    """Give the function that changes peers as the kernel does."""
    return applied
