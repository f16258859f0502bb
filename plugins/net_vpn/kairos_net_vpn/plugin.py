"""The entry point that registers the network `vpn`. Not in the package's __init__, which the data plane imports too."""

from __future__ import annotations

from kairos_core import Network, Register, VpnSettings, hookimpl
from kairos_net_vpn.network import VpnNetwork


@hookimpl
def register_network(register: Register[Network]) -> None:
    register("vpn", VpnNetwork, settings=VpnSettings, section="p2p.vpn", feature="overlay")
