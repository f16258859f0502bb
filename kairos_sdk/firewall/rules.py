"""The nftables rules of `p2p.vpn.firewall`, which close Kubernetes' ports and networks outside the VPN. No I/O.

The rules are in a table of their own and only drop packets, so any other firewall applies as well. Source: nft(8).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Any

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.interfaces.job import ClosedPorts
from kairos_core.model import Cause, Command, Finding, FindingKind, Remedy, Severity
from kairos_sdk.host.nftables import Packet, Passage, Ruleset, first_port, passage

TABLE_NAME = "kairos_firewall"
TABLE = f"inet {TABLE_NAME}"
DELETE_TABLE = f"add table {TABLE}\ndelete table {TABLE}\n"
"""Commands that succeed whether or not the table exists."""

POD_INTERFACES = ("cni*", "kube-*", "flannel*", "cali*", "cilium*", "lxc*")
"""The interfaces of common CNI plugins. They are trusted by name, since a plugin may have its own pod range."""

TUNNEL_PORTS = (4789, 6081, 8472)
"""The UDP ports of unauthenticated tunnels: VXLAN (RFC 7348), Geneve (RFC 8926), and Linux' default for VXLAN."""

INSTALL_NFT = Remedy(
    "install the package nftables (for example: ",
    Command("apt install nftables"),
    "; on an immutable OS, add it to the image)",
)

_CHECK = "VPN firewall"
_BLOCKS_NODES = FindingKind("vpn-firewall-blocks-nodes", cause=Cause.NONE)
_OUTSIDE = "203.0.113.1"
"""The address of sample packets from outside the VPN (RFC 5737). They are evaluated, not sent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PortFilter(ClosedPorts):
    """The nftables rules that close some ports."""

    waiting_interfaces: tuple[str, ...] = ()
    """Hardware without an address. It may get one at any moment, and a neighbor can send packets to it even now."""

    open_tunnels: tuple[int, ...] = ()
    """The ports that stay open, because the user's pod network may need them outside the VPN."""

    @classmethod
    def of(cls, ports: ClosedPorts) -> PortFilter:
        return cls(**{each.name: getattr(ports, each.name) for each in fields(ClosedPorts)})

    @property
    def is_effective(self) -> bool:
        """Whether the firewall has any effect: there are ports to close, and Kubernetes uses a VPN."""
        if self.is_default and self.outside_bindings:
            return False
        return bool(self.interface and self.inbound.ports)

    @property
    def ports(self) -> tuple[str, ...]:
        """The ports that the rules close."""
        tunnels = TUNNEL_PORTS if self.inbound.has_custom_cni and not self.outside_bindings else ()
        return (*self.inbound.ports, *(f"{port}/udp" for port in tunnels if port not in self.open_tunnels))

    @property
    def outside_bindings(self) -> list[str]:
        """The settings that move traffic between nodes out of the VPN, as NAME=VALUE."""
        return [f"{name}={value}" for name, value in self.inbound.bindings if self._is_outside_vpn(value)]

    def _is_outside_vpn(self, place: str) -> bool:
        """Judge an address or the name of an interface. Without the VPN's range, an address counts as inside."""
        try:
            address = ip_address(place)
        except ValueError:
            return place != self.interface
        ranges = [each for each in map(ip_network, self.vpn_networks) if each.version == address.version]
        return bool(ranges) and not any(address in each for each in ranges)

    def __str__(self) -> str:
        text = f"{', '.join(self.ports)} accept only {self.interface}, this machine and its pods"
        if self.endpoints and self.inbound.api:
            return f"{text}; {', '.join(self.inbound.api)} stays open at {', '.join(self.endpoints)}"
        return text

    def script(self, lan: Sequence[LanAddress], default_interface: str | None) -> str:
        """Return the nft commands that replace the firewall's table in one transaction."""
        uplinks = self.uplinks(lan, default_interface)
        hook = "type filter hook {} priority filter - 10; policy accept;"
        chains = {
            "restrict": self._restrictions(uplinks),
            "input": (hook.format("input"), *(f"{_match(port)} jump restrict" for port in self.ports)),
            "forward": (hook.format("forward"), *self._service_rules(self.networks)),
            "routed": self.routed_rules(lan, default_interface),
        }
        return DELETE_TABLE + format_chains(TABLE, chains)

    @property
    def networks(self) -> list[IPv4Network | IPv6Network]:
        """The ranges of pods and Services."""
        return [ip_network(each, strict=False) for each in self.inbound.networks]

    def uplinks(self, lan: Sequence[LanAddress], default_interface: str | None) -> list[str]:
        """Return the interfaces that lead to the LAN or the Internet."""
        names = {each.interface for each in lan if _is_outside(each.host, self.networks)}
        names.update(self.waiting_interfaces)
        if default_interface not in (None, self.interface):
            names.add(str(default_interface))
        return sorted(names)

    def trusted_rules(self, uplinks: Sequence[str]) -> Iterator[str]:
        """Yield the rules that accept replies, and all packets from the VPN, this machine and its pods."""
        yield "ct direction reply accept"
        yield from (f'iifname "{name}" accept' for name in ("lo", self.interface, *POD_INTERFACES) if name)
        # Pods behind any other CNI plugin. On an uplink, a pod's source address is forged.
        inside = "".join(f'iifname != "{name}" ' for name in uplinks)
        yield from (f"{inside}{_family(network)} saddr {network} accept" for network in self.networks)

    def routed_rules(self, lan: Sequence[LanAddress], default_interface: str | None) -> Iterator[str]:
        """Yield a chain that stops a neighbor who routes the ranges of pods, Services or the VPN to this node.

        It runs before kube-proxy translates the destination. Local containers, and other VPNs, are not affected.
        """
        uplinks = self.uplinks(lan, default_interface)
        vpn = [ip_network(each) for each in self.vpn_networks]
        yield "type filter hook prerouting priority dstnat - 30; policy accept;"
        yield "ct direction reply accept"
        yield "".join(f'iifname != "{name}" ' for name in uplinks) + "accept"
        for network in _overlaps((each for each in lan if each.interface in uplinks), [*self.networks, *vpn]):
            yield f"{_family(network)} daddr {network} accept"
        yield from (f"{_family(network)} daddr {network} counter drop" for network in self.networks)
        for offered in map(ip_network, self.offered_networks):
            yield f"{_family(offered)} saddr {offered} accept"
        yield from (f"{_family(network)} daddr {network} counter drop" for network in vpn)

    def _restrictions(self, uplinks: Sequence[str]) -> Iterator[str]:
        yield from self.trusted_rules(uplinks)
        for endpoint in self.endpoints:
            yield from (f"{_destination(endpoint)}{_match(port)} accept" for port in self.inbound.api)
        yield "counter drop"

    def _service_rules(self, networks: Sequence[IPv4Network | IPv6Network]) -> Iterator[str]:
        """Yield the rules that stop a LAN host from reaching the `kubernetes` Service by routing through this node.

        kube-proxy would forward that to a master over the VPN, from this node's address.
        """
        for network in networks:
            family = _family(network)
            no_pod = " ".join(f"{family} daddr != {each}" for each in networks if each.version == network.version)
            yield f'oifname "{self.interface}" {no_pod} ct original {family} daddr {network} jump restrict'


def format_chains(table: str, chains: Mapping[str, Iterable[str]]) -> str:
    """Return the nft commands that create a table, given the lines of each chain."""
    body = "".join(f"chain {name} {{\n" + "\n".join(rules) + "\n}\n" for name, rules in chains.items())
    return f"table {table} {{\n{body}}}\n"


def is_own(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `nft -j list ruleset` is the firewall's table or a part of it."""
    return any(body.get("name" if kind == "table" else "table") == TABLE_NAME for kind, body in entry.items())


def is_of_kairos(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `nft -j list ruleset` is any table of Kairos, or a part of one."""
    return any(
        str(body.get("name" if kind == "table" else "table")).startswith("kairos_") for kind, body in entry.items()
    )


def examine_closed(wanted: PortFilter, ruleset: Ruleset | None, *, has_nft: bool) -> Finding:
    """Return a finding on whether the rules are loaded, for a machine with `p2p.vpn.firewall` enabled."""
    if not has_nft:
        return Finding(
            _CHECK,
            Severity.WRONG,
            "the firewall is not loaded, so Kubernetes' ports are open: the nft command is missing",
            INSTALL_NFT,
            code="nft-missing",
        )
    if ruleset is None:
        return Finding(
            _CHECK,
            Severity.NOTE,
            "cannot check that Kubernetes' ports are closed",
            Remedy("run as root: ", Command("kairos doctor")),
            code="vpn-firewall-unreadable",
        )
    if any("rule" in entry and is_own(entry) for entry in ruleset):
        packets = {
            port: Packet(*first_port(port), "outside", _OUTSIDE, destination=_OUTSIDE) for port in wanted.inbound.ports
        }
        kept_open = wanted.inbound.api if wanted.endpoints else ()
        ports = [
            port
            for port, each in packets.items()
            if port not in kept_open and passage(ruleset, each) is not Passage.SHUT
        ]
        if not ports:
            tunnels = {port: Packet("udp", port, "outside", _OUTSIDE, destination=_OUTSIDE) for port in TUNNEL_PORTS}
            left_open = tuple(port for port, each in tunnels.items() if passage(ruleset, each) is not Passage.SHUT)
            return Finding(_CHECK, Severity.OK, str(replace(wanted, open_tunnels=left_open)))
        message = f"the nftables table {TABLE} is loaded, but it leaves {', '.join(ports)} open"
        return Finding(
            _CHECK,
            Severity.NOTE,
            message,
            "restart the agent to reload the firewall rules",
            code="vpn-firewall-incomplete",
        )
    message = f"p2p.vpn.firewall is on, but the nftables table {TABLE} is not loaded"
    return Finding(
        _CHECK,
        Severity.NOTE,
        message,
        "start or restart the agent to load the firewall rules",
        code="vpn-firewall-not-loaded",
    )


def examine_bindings(wanted: PortFilter) -> Iterator[Finding]:
    """Yield a finding if the user's settings make nodes connect where the firewall blocks them."""
    if wanted.is_effective and wanted.outside_bindings:
        message = (
            f"with {' and '.join(wanted.outside_bindings)}, other nodes connect to this one outside the VPN, where "
            "p2p.vpn.firewall blocks them"
        )
        remedy = "set p2p.vpn.firewall: false, or let Kubernetes use the VPN. Then restart the agent"
        yield Finding(_CHECK, Severity.WRONG, message, remedy, kind=_BLOCKS_NODES)


def _address(host: str) -> IPv4Address | IPv6Address:
    return ip_address(host.partition("%")[0])


def _is_outside(host: str, networks: Iterable[IPv4Network | IPv6Network]) -> bool:
    """Return True if an address probably belongs to an external interface.

    Link-local addresses and pod gateways do not.
    """
    address = _address(host)
    return not address.is_link_local and not any(address in network for network in networks)


def _overlaps(
    lan: Iterable[LanAddress], ranges: Sequence[IPv4Network | IPv6Network]
) -> Iterator[IPv4Network | IPv6Network]:
    """Yield the parts of the LAN that lie in the cluster's ranges. To close them would cut the machine off."""
    for each in lan:
        address = _address(each.host)
        for network in (network for network in ranges if address in network):
            if each.network is not None and each.network.prefixlen > network.prefixlen:
                yield each.network
            else:
                yield ip_network(address)


def _match(port: str) -> str:
    numbers, _, protocol = port.partition("/")
    return f"{protocol} dport {numbers}"


def _family(network: IPv4Network | IPv6Network) -> str:
    return "ip" if network.version == 4 else "ip6"


def _destination(endpoint: str) -> str:
    """Return the nftables match for packets to an elastic IP. For a host name, match every destination address."""
    try:
        return f"{_family(ip_network(endpoint))} daddr {endpoint} "
    except ValueError:
        return ""
