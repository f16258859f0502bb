"""The Kairos VPN, implemented with the Linux kernel's WireGuard."""

from typing import TYPE_CHECKING

from kairos_core import Network, Register, VpnSettings, hookimpl

if TYPE_CHECKING:
    from kairos_net_wireguard.network import WireGuardNetwork

__all__ = ["WireGuardNetwork"]


@hookimpl
def register_network(register: Register[Network]) -> None:
    """Register the network plugin `wireguard`. Like `vpn`, it reads the settings in `p2p.vpn`."""
    register("wireguard", _make_network, settings=VpnSettings, section="p2p.vpn", feature="overlay")


def _make_network(settings: VpnSettings) -> Network:
    return _network_class()(settings)


def _network_class() -> "type[WireGuardNetwork]":
    from kairos_net_wireguard.network import WireGuardNetwork  # noqa: PLC0415 - most nodes use the network "vpn"

    return WireGuardNetwork


def __getattr__(name: str) -> object:
    """Import `WireGuardNetwork` at its first use (PEP 562)."""
    if name in __all__:
        return _network_class()
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
