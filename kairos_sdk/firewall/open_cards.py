"""Finds where the firewall must admit the other nodes, because Kubernetes connects them outside the VPN."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from ipaddress import ip_address

from kairos_core.host.lan_addresses import default_interface
from kairos_core.host.netlink import InterfaceAddress, all_routes, default_routes, interface_addresses
from kairos_core.model import Inbound
from kairos_sdk.firewall.rules import OpenCard, PortFilter


def with_open_cards(
    ports: PortFilter, *, has_other_nodes: bool, node_address: str = "", tunnels: Mapping[int, str] | None = None
) -> PortFilter:
    """Add the cards on which other nodes connect. A public one stays closed while there are no other nodes.

    `node_address` counts only without a VPN. `tunnels` has the interface of each VXLAN port of the user's pod network.
    """
    cards = list(_of_bindings(ports))
    cards += (_card("your pod network", name, (f"{port}/udp",)) for port, name in (tunnels or {}).items())
    if not ports.interface:
        own = _card("no VPN", node_address or Inbound.DEFAULT_ROUTE, ports.ports)
        cards += (own, replace(own, interface="", is_public=False, subnet=None))
    needed = (each for each in cards if has_other_nodes or not each.is_public)
    return replace(ports, open_cards=tuple(replace(each, routes_pods=_routes_pods(ports, each)) for each in needed))


def _of_bindings(ports: PortFilter) -> Iterator[OpenCard]:
    is_strict = bool(ports.interface) and not ports.is_default  # `p2p.vpn.firewall: true` admits only the VPN
    custom = tuple(port for port in ports.ports if port.endswith("/udp") and ports.inbound.has_custom_cni)
    for setting, place in ports.outside_bindings:
        moved = () if is_strict else ports.inbound.bound_ports.get(setting, ports.inbound.ports)
        if custom or not is_strict:
            yield _card(f"{setting}={place}", place, tuple(dict.fromkeys((*moved, *custom))))


def _card(reason: str, place: str, ports: tuple[str, ...]) -> OpenCard:
    """Return the card for an address or the name of an interface. The machine need not have either, as behind NAT."""
    if place == Inbound.DEFAULT_ROUTE:
        place = default_interface() or next((each.interface for each in default_routes(6)), "")
    usable = [each for each in interface_addresses() if not each.own.is_link_local]
    try:
        address = ip_address(place)
    except ValueError:
        own = min((each for each in usable if each.interface == place), key=_preference, default=None)
        card = OpenCard(reason=reason, interface=place, ports=ports)
    else:
        own = next((each for each in usable if each.own.ip == address), None)
        card = OpenCard(reason=reason, interface="", ports=ports, is_public=address.is_global)
    if own is None:
        return card
    return replace(card, interface=own.interface, is_public=own.own.ip.is_global, subnet=own.own.network)


def _preference(address: InterfaceAddress) -> tuple[int, bool]:
    """Kubernetes takes an interface's IPv4 address. A further /32 is usually an elastic IP."""
    return address.own.version, address.is_lone


def _routes_pods(ports: PortFilter, card: OpenCard) -> bool:
    """Return True if pods may send their packets over a card without a tunnel, as with flannel's host-gw."""
    if card.ports and card.ports == ports.inbound.api:
        return False
    if not card.ports or not any(port.endswith("/udp") for port in ports.inbound.ports):
        return True
    on_card = (each for each in all_routes() if each.gateway and each.interface == card.interface)
    return any(each.destination.network_address in network for each in on_card for network in ports.networks)
