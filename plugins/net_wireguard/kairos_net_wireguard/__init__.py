"""The Kairos VPN, implemented with the Linux kernel's WireGuard."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from kairos_core import Network, Register, VpnSettings, hookimpl

if TYPE_CHECKING:
    from kairos_net_wireguard.network import WireGuardNetwork

__all__ = ["WireGuardNetwork"]


@hookimpl
def register_network(register: Register[Network]) -> None:
    """Register the network plugin `wireguard`. Like `vpn`, it reads the settings in `p2p.vpn`."""
    register("wireguard", _make_network, settings=VpnSettings, section="p2p.vpn", feature="overlay")


def _make_network(settings: VpnSettings) -> Any:
    return __getattr__("WireGuardNetwork")(settings)


def __getattr__(name: str) -> Any:
    """Import `WireGuardNetwork` at its first use (PEP 562), because most nodes use the network `vpn`."""
    if name in __all__:
        return import_module("kairos_net_wireguard.network").WireGuardNetwork
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
