"""Finds who uses Kubernetes' ports outside the VPN by the default of Kairos 0.8.0, which an upgrade ends."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import ip_address, ip_network

from kairos_app.cli.upgrade_checks.upgraded_node import Interruption, UpgradedNode, some_of
from kairos_app.doctor.native_routing import examine_native_routing
from kairos_core.host.lan_addresses import default_interface, lan_addresses
from kairos_core.host.netlink import all_routes, interface_addresses
from kairos_core.registry.builtin_names import added_api_names, has_default_firewall, wants_firewall
from kairos_sdk.firewall.internet import is_public_address
from kairos_sdk.firewall.port_filter import MARKER
from kairos_sdk.firewall.rules import PortFilter
from kairos_sdk.host.listening_ports import Connection, tcp_connections
from kairos_sdk.host.nftables import find_nft


def outside_clients(node: UpgradedNode) -> Iterator[Interruption]:
    """Yield an interruption if something reaches Kubernetes outside the VPN, and no setting says whether it may."""
    if not (wants_firewall(node.config) and has_default_firewall(node.config) and has_default_firewall(node.current)):
        return
    if (node.state / MARKER).exists() or find_nft() is None:
        return
    ports = node.port_filter()
    if not ports.is_effective:
        return
    own = [str(each.own.ip) for each in interface_addresses()]
    clients = [each.peer for each in tcp_connections() if is_blocked(each, ports, own)]
    # These may not be connected now.
    clients += (f"the clients of {name}" for name in added_api_names(node.config) if name not in ports.endpoints)
    uplinks = ports.uplinks(lan_addresses(), default_interface())
    routes = [each for each in all_routes() if each.interface in uplinks]
    if ports.inbound.has_custom_cni and any(examine_native_routing(ports, routes, uplinks)):
        clients.append("the pods that your CNI plugin routes over the LAN")
    if clients:
        yield Interruption(f"close Kubernetes' ports to {some_of(clients)}", "p2p.vpn.firewall", False)


def is_blocked(connection: Connection, ports: PortFilter, own: Sequence[str]) -> bool:
    """Return True if the firewall would block the client of a connection. `own` are this machine's addresses."""
    port = f"{connection.port}/tcp"
    if not any(_includes(each, connection.port) for each in ports.inbound.ports):
        return False
    if port in ports.inbound.api and connection.address in ports.endpoints:
        return False
    peer = ip_address(connection.peer)
    vpn = [ip_network(each) for each in ports.vpn_networks]
    if peer.is_loopback or connection.peer in own or any(peer in each for each in (*vpn, *ports.networks)):
        return False
    if any(ip_address(connection.address) in each for each in vpn):  # from a guest, or from another site's LAN
        return False
    return connection.is_open or not is_public_address(connection.peer)  # scanners leave closed connections


def _includes(ports: str, number: int) -> bool:
    numbers, _, protocol = ports.partition("/")
    first, _, last = numbers.partition("-")
    return protocol == "tcp" and int(first) <= number <= int(last or first)
