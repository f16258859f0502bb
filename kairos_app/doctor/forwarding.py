"""Checks that this machine forwards the traffic of an exit node, a subnet router and pods."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network
from pathlib import Path

from kairos_core.host import netlink
from kairos_core.model import Command, Finding, NodePlan, Preview, Remedy, Severity
from kairos_core.net.prefixes import Prefix, is_within
from kairos_core.net.vpn_settings import VpnSettings
from kairos_sdk.firewall.commands import Allowance
from kairos_sdk.firewall.required_ports import examine_packets
from kairos_sdk.host.nftables import Packet, Ruleset

_CHECK = "forwarding"
_INTERNET = {4: ip_network("203.0.113.0/24"), 6: ip_network("2001:db8::/64")}
"""Documentation ranges (RFC 5737, RFC 3849) that represent the internet in route lookups. Nothing is sent to them."""

_SYSCTLS = {4: "net.ipv4.ip_forward", 6: "net.ipv6.conf.all.forwarding"}


@dataclass(frozen=True, slots=True)
class _Flow:
    name: str
    first: Packet

    @property
    def reply(self) -> Packet:
        it = self.first
        turned = replace(it, interface=it.out, out=it.interface, source=it.destination, destination=it.source)
        return replace(turned, port=it.source_port, source_port=it.port, state="established")


def examine_forwarding(
    ruleset: Ruleset | None, vpn: VpnSettings | None, previews: Sequence[tuple[NodePlan, Preview]]
) -> Iterator[Finding]:
    """If this machine forwards traffic, check the required routes, sysctls and firewall rules, and yield findings."""
    flows: list[_Flow] = []
    for offered in vpn.offered if vpn else ():
        assert vpn is not None
        target = _host(offered if offered.prefixlen else _INTERNET[offered.version])
        destination = offered if offered.prefixlen else "the internet"
        name = f"the VPN's traffic to {destination}"
        route = netlink.route_to(ip_address(target))
        if route is None or route.interface == vpn.interface:
            remedy = "connect this machine to that network, or stop offering it in p2p.vpn"
            yield Finding(
                _CHECK,
                Severity.WRONG,
                f"this machine has no route for {name}",
                remedy,
                code="offered-route-missing",
                subject=str(offered),
            )
        elif route.interface != "lo":
            flows.append(_Flow(name, _packet(vpn.interface, _member(vpn, offered), route.interface, target)))
    if vpn and (not (vpn.forward or vpn.exit_node) or netlink.find_interface(vpn.interface)):  # else not yet turned on
        yield from _sysctls({flow.first.version for flow in flows})
    ranges = tuple(dict.fromkeys(each for _, preview in previews for each in preview.inbound.networks))
    pods = list(_pod_flows(ranges))
    if ruleset is not None and (flows or pods):  # the check of the ports reports unreadable rules
        allowed = Allowance(interface=vpn.interface if vpn else "", networks=ranges if pods else ())
        packets = [(flow.name, packet) for flow in (*flows, *pods) for packet in (flow.first, flow.reply)]
        yield examine_packets(_CHECK, ruleset, packets, allowed)


def _sysctls(versions: set[int]) -> Iterator[Finding]:
    for name in (_SYSCTLS[version] for version in sorted(versions)):
        if Path("/proc/sys", *name.split(".")).read_text().strip() == "0":
            message = f"this node offers routes, but the kernel does not forward: {name} is 0"
            yield Finding(
                _CHECK,
                Severity.WRONG,
                message,
                Remedy(Command(f"sysctl -w {name}=1"), "  # to keep it: p2p.vpn.forward: true"),
                code="forwarding-off",
                subject=name,
            )


def _pod_flows(ranges: Sequence[str]) -> Iterator[_Flow]:
    """Yield sample traffic flows between local and remote pods, if the kernel has routes to both."""
    routes = [each for each in netlink.routes() if each.kind == netlink.UNICAST]
    subnets = {each.own.network: each.interface for each in netlink.interface_addresses() if not each.is_lone}
    for whole in (ip_network(each, strict=False) for each in ranges):
        inside = [each for each in routes if is_within(each.destination, whole) and each.destination != whole]
        local = next((each for each in inside if subnets.get(each.destination) == each.interface), None)
        if local is None:
            continue
        here = local.interface, _host(local.destination)
        for remote in [each for each in inside if each.interface != local.interface][:1]:
            there = remote.interface, _host(remote.destination)
            yield _Flow("the traffic of pods", _packet(*there, *here))
            yield _Flow("the traffic of pods", _packet(*here, *there))
        if outside := netlink.route_to(_INTERNET[whole.version][1]):
            yield _Flow("the traffic of pods", _packet(*here, outside.interface, _host(_INTERNET[whole.version])))


def _packet(interface: str, source: str, out: str, destination: str) -> Packet:
    return Packet("tcp", 443, interface, source, out=out, destination=destination)


def _host(network: Prefix) -> str:
    """Return an address near the end of a network, which is unlikely to have firewall rules of its own."""
    return str(network[-min(3, network.num_addresses)])


def _member(vpn: VpnSettings, offered: Prefix) -> str:
    """Return a sample address of another node, with the same IP version as an advertised subnet route."""
    if offered.version == 4:
        return _host(vpn.pool)
    addresses = (each for each in netlink.interface_addresses() if each.interface == vpn.interface)
    own = (each.own.network for each in addresses if each.own.version == 6 and each.has_global_scope)
    return _host(next(own, ip_network("fd00::/64")))
