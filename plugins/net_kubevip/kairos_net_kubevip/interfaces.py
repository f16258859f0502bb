"""Finds the interface that carries the elastic IP, and this machine's own address on it."""

from __future__ import annotations

from ipaddress import IPv4Interface, IPv6Interface

from kairos_core import NetworkError, netlink
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_net_kubevip.settings import Ip

Interface = IPv4Interface | IPv6Interface


def carrier_of(eip: Ip, configured: str = "") -> tuple[str, Interface] | tuple[None, None]:
    """Return the network interface for the elastic IP, and this machine's own address on that interface.

    Returns (None, None) if no interface is found.

    The order of preference is: the configured interface, the LAN interface whose subnet contains the elastic IP, and
    the LAN interface of the default route. Raises NetworkError if the configured interface is missing or has no
    address.
    """
    own = {each.name: _own_address(each, eip) for each in netlink.interfaces()}
    if configured:
        return configured, _configured_address(configured, own, eip)
    lan = {name: address for name, address in own.items() if address and is_lan_interface(name)}
    on_link = [name for name, address in lan.items() if eip in address.network]
    default = [route.interface for route in netlink.default_routes(eip.version) if route.interface in lan]
    name = next(iter(on_link + default), None)
    return (name, lan[name]) if name else (None, None)


def default_interface() -> str | None:
    """Return the interface that kube-vip uses by default: the one with the IPv4 default route, or else the IPv6 one.

    Source: kube-vip v1.2, pkg/vip/util.go, GetDefaultGatewayInterface.
    """
    return next((route.interface for route in netlink.default_routes(4) or netlink.default_routes(6)), None)


def _configured_address(name: str, own: dict[str, Interface | None], eip: Ip) -> Interface:
    if name not in own:
        raise NetworkError(
            f"kubevip.interface is {name!r}, but this machine has only {', '.join(sorted(own))}. "
            "Set it to one of these, or leave it empty"
        )
    address = own[name]
    if address is None:
        raise NetworkError(
            f"the interface {name!r} of kubevip.interface has no IPv{eip.version} address. Wait for DHCP, or set an "
            "address: kube-vip adds the elastic IP only as a second address"
        )
    return address


def _own_address(interface: netlink.Interface, eip: Ip) -> Interface | None:
    """Return the machine's own address on the interface, even if the kernel lists the elastic IP first.

    An IPv4 elastic IP is returned if there is no other address: then `kubevip.eip` is the machine's own address.
    """
    found = [each for each in interface.addresses if each.own.version == eip.version]
    if eip.version == 6:
        found = [each for each in found if each.has_global_scope and each.is_stable and not each.is_lone]
    found.sort(key=lambda each: (each.own.ip == eip, each.is_lone, eip not in each.own.network))
    return found[0].own if found else None
