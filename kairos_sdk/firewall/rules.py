"""The firewall's nftables rules, which close the ports of Kubernetes and of its applications outside the VPN. No I/O.

The rules are in a table of their own and only refuse packets, so any other firewall applies as well.

Host ports, k3s' ServiceLB and node ports all translate the destination, and the rules recognize them by that. So a new
Service is closed from its first packet, and also while no master runs. Source: nft(8).
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, collapse_addresses, ip_address, ip_network
from typing import Any, Self

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.interfaces.job import ClosedPorts
from kairos_core.model import Command, Remedy
from kairos_sdk.firewall.internet import SHARED_ADDRESSES, has_private_ipv4, private_networks
from kairos_sdk.firewall.settings import PROTOCOLS, Policy, Reach, port_ranges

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

REFUSED = {
    f"refused_{reach.key}_{protocol}": (reach, protocol)
    for reach in (Reach.PRIVATE, Reach.INTERNET)
    for protocol in ("tcp", "udp")
}
"""The sets in which the kernel keeps the refused ports for a minute, each with the kind of source and the protocol."""

_REFUSED_SET = "type inet_service; flags dynamic,timeout; timeout 1m; size 1024;"

_NOT_OF_PODS = ("cni-podman*", "lxcbr*")
"""The bridges of Podman 3 and LXC, whose names look like those of a CNI plugin."""

_MARKED = "meta mark & 0x4000 != 0"
"""The mark that kube-proxy gives a connection from outside. Source: its option --iptables-masquerade-bit."""

_WEB_PORTS = ("80", "443", "80/udp", "443/udp")
"""With `p2p.apps.private: true`, these are closed for every program. UDP is for HTTP/3."""

_NODE_PORTS = range(30000, 32768)
"""Kubernetes' default range. kube-proxy listens there itself, for the health checks of a Service."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenCard:
    """An interface outside the VPN on which other nodes connect to `ports`, for the `reason`. "" is any interface.

    Unless it `is_public`, it admits only private addresses and its `subnet`.
    """

    reason: str
    interface: str
    ports: tuple[str, ...]
    is_public: bool = False
    subnet: IPv4Network | IPv6Network | None = None
    routes_pods: bool = False  # their packets arrive without a tunnel

    def matches(self, private: Sequence[str]) -> list[str]:
        """Return the nftables matches for the admitted packets, given those for private sources."""
        card = f'iifname "{self.interface}" ' if self.interface else ""
        if self.is_public:
            return [card]
        subnet = [f"{_family(self.subnet)} saddr {self.subnet}"] if self.subnet else []
        return [f"{card}{source} " for source in (*private, *subnet)]


@dataclass(frozen=True, slots=True, kw_only=True)
class PortFilter(ClosedPorts):
    """The nftables rules that close some ports."""

    policy: Policy = field(default_factory=Policy)

    waiting_interfaces: tuple[str, ...] = ()
    """Hardware without an address. It may get one at any moment, and a neighbor can send packets to it even now."""

    open_tunnels: tuple[int, ...] = ()
    """The ports that stay open, because the user's pod network may need them outside the VPN."""

    open_cards: tuple[OpenCard, ...] = ()

    listening: tuple[int, ...] = ()
    """The TCP ports on which Kubernetes' own processes were seen to listen. Its flags do not name all of them."""

    @classmethod
    def of(cls, ports: ClosedPorts, policy: Policy | None = None) -> Self:
        return cls(**{each.name: getattr(ports, each.name) for each in fields(ClosedPorts)}, policy=policy or Policy())

    @property
    def closes_kubernetes(self) -> bool:
        """Whether the rules close Kubernetes' own ports."""
        return self.policy.closes_kubernetes and bool(self.inbound.ports)

    @property
    def closes_applications(self) -> bool:
        """Whether the rules close the applications' ports. `private: true` also applies without Kubernetes."""
        return bool(self.inbound.ports) if self.policy.private is None else self.policy.private

    @property
    def is_effective(self) -> bool:
        """Whether the machine needs the table."""
        return self.closes_kubernetes or self.closes_applications

    @property
    def ports(self) -> tuple[str, ...]:
        """Kubernetes' own ports."""
        tunnels = TUNNEL_PORTS if self.inbound.has_custom_cni else ()
        known = port_ranges(self.inbound.ports, "tcp")
        return (
            *self.inbound.ports,
            *(f"{port}/udp" for port in tunnels if port not in self.open_tunnels),
            *(f"{port}/tcp" for port in self.listening if port not in known and port not in _NODE_PORTS),
        )

    @property
    def outside_bindings(self) -> list[tuple[str, str]]:
        """The settings that move traffic between nodes out of the VPN, each with its value."""
        return [(name, value) for name, value in self.inbound.bindings if self._is_outside_vpn(value)]

    def _is_outside_vpn(self, place: str) -> bool:
        """Judge an address or the name of an interface. Without the VPN's range, an address counts as inside."""
        try:
            address = ip_address(place)
        except ValueError:
            return place != self.interface
        if not self.interface:
            return True
        ranges = [each for each in map(ip_network, self.vpn_networks) if each.version == address.version]
        return bool(ranges) and not any(address in each for each in ranges)

    def __str__(self) -> str:
        parts = [f"{', '.join(self.ports)} accept only {self.interface or 'the LAN'}, this machine and its pods"]
        if self.is_default and self.outside_bindings:
            parts.append(f"other nodes also connect as {' and '.join(dict(self.outside_bindings))} says")
        if self.endpoints and self.inbound.api:
            parts.append(f"{', '.join(self.inbound.api)} stays open at {', '.join(self.endpoints)}")
        for reach in (Reach.PRIVATE, Reach.INTERNET):
            if ports := self.policy.open_ports.of(reach):
                parts.append(f"p2p.open_ports opens {', '.join(ports)} to {reach.origin}")
        return "; ".join(parts)

    def script(self, lan: Sequence[LanAddress], default_interface: str | None) -> str:
        """Return the nft commands that replace the firewall's table in one transaction."""
        uplinks = self.uplinks(lan, default_interface)
        private = _private_sources(lan, uplinks)
        hook = "type filter hook {} priority filter - 10; policy accept;"
        incoming = [hook.format("input")]
        forwarded = [hook.format("forward")]
        chains: dict[str, Iterable[str]] = {
            "refuse": (*_recording(Reach.PRIVATE), "meta l4proto tcp reject with tcp reset", "reject"),
            "closed": self._closed_rules(private),
        }
        if self.closes_kubernetes:
            chains["restrict"] = self._restrictions(uplinks, private)
            incoming += (f"{_match(port)} jump restrict" for port in self.ports)
            forwarded += self._service_rules()
        if self.closes_applications:
            chains["applications"] = self._application_rules(uplinks, private)
            chains["translated"] = self._translated_rules()
            incoming += (*self._untranslated_rules(), "jump translated")
            forwarded.append("jump translated")
        if self.closes_kubernetes or self.policy.private:
            chains["routed"] = self._routed_rules(lan, uplinks, private)
        chains |= {"input": incoming, "forward": forwarded}
        return DELETE_TABLE + format_chains(TABLE, chains, dict.fromkeys(REFUSED, _REFUSED_SET))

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

    def _trusted_rules(self, uplinks: Sequence[str]) -> Iterator[str]:
        """Yield the rules that accept replies, and all packets from the VPN, this machine and its pods."""
        yield "ct direction reply accept"
        yield from (f'iifname "{name}" accept' for name in ("lo", self.interface) if name)
        inside = _except_from(uplinks)  # whatever an uplink's name is, and whichever source its packets claim
        yield from (f'{inside}iifname "{name}" accept' for name in POD_INTERFACES)
        yield from (f"{inside}{_family(network)} saddr {network} accept" for network in self.networks)

    def _routed_rules(self, lan: Sequence[LanAddress], uplinks: Sequence[str], private: Sequence[str]) -> Iterator[str]:
        """Yield a chain that stops a neighbor who routes the ranges of pods, Services or the VPN to this node.

        It runs before kube-proxy translates the destination. Local containers, and other VPNs, are not affected.
        """
        vpn = [ip_network(each) for each in self.vpn_networks]
        yield "type filter hook prerouting priority dstnat - 30; policy accept;"
        yield "ct direction reply accept"
        yield f"{_except_from(uplinks)}accept"
        for network in _overlaps((each for each in lan if each.interface in uplinks), [*self.networks, *vpn]):
            yield f"{_family(network)} daddr {network} accept"
        admitted = [match for card in self.open_cards if card.routes_pods for match in card.matches(private)]
        for network in self.networks:
            family = _family(network)
            other = "ip saddr" if network.version == 6 else "ip6 saddr"
            yield from (f"{match}{family} daddr {network} accept" for match in admitted if other not in match)
            yield f"{family} daddr {network} counter drop"
        for offered in map(ip_network, self.offered_networks):
            yield f"{_family(offered)} saddr {offered} accept"
        yield from (f"{_family(network)} daddr {network} counter drop" for network in vpn)

    def _restrictions(self, uplinks: Sequence[str], private: Sequence[str]) -> Iterator[str]:
        """Yield the chain for Kubernetes' own ports."""
        yield from self._trusted_rules(uplinks)
        for endpoint in self.endpoints:
            yield from (f"{_destination(endpoint)}{_match(port)} accept" for port in self.inbound.api)
        for card in self.open_cards:
            yield from (f"{match}{port} accept" for match in card.matches(private) for port in _original(card.ports))
        yield "goto closed"

    def _application_rules(self, uplinks: Sequence[str], private: Sequence[str]) -> Iterator[str]:
        """Yield the chain for the applications' ports. Without a VPN, the nodes themselves are in the LAN."""
        yield from self._trusted_rules(uplinks)
        yield "ct state related accept"
        if not (self.policy.private and self.interface):
            yield from (f"{source} accept" for source in private)
        yield "goto closed"

    def _closed_rules(self, private: Sequence[str]) -> Iterator[str]:
        """Yield the chain that admits `p2p.open_ports`, and refuses the rest. The internet gets no answer."""
        # These ports are the node's. A route to it must not lead to the same port of every Service.
        yield from (f"ct original {_family(network)} daddr {network} drop" for network in self.networks)
        yield from (f"{port} accept" for port in _original(self.policy.open_ports.internet))
        for source in private:
            yield from (f"{source} {port} accept" for port in _original(self.policy.open_ports.private))
            yield f"{source} goto refuse"
        yield from _recording(Reach.INTERNET)
        yield "counter drop"

    def _translated_rules(self) -> Iterator[str]:
        """Yield a chain for connections that now lead to a pod, or to a node's VPN address. Docker's lead elsewhere."""
        yield "ct state invalid,untracked accept"  # such as a reply that returns through a subnet's second router
        yield "ct status & dnat == 0 accept"
        yield f"{_MARKED} jump applications"  # a Service without a selector can lead anywhere
        if self.policy.private:
            yield from (f"{ports} jump applications" for ports in _original(_WEB_PORTS))
        for network in (*self.networks, *map(ip_network, self.vpn_networks)):
            yield f"{_family(network)} daddr {network} jump applications"
        yield from (f'oifname "{name}" accept' for name in _NOT_OF_PODS)
        for name in filter(None, (self.interface, *POD_INTERFACES)):  # a CNI plugin may have its own pod range
            yield f'oifname "{name}" jump applications'

    def _untranslated_rules(self) -> Iterator[str]:
        """Yield the rules for the applications' connections that still have this machine as their destination."""
        yield f"ct state new {_MARKED} jump applications"  # IPVS translates them later
        yield from (f"tcp dport {port} jump applications" for port in self.listening if port in _NODE_PORTS)
        if self.policy.private:
            yield from (f"{ports} jump applications" for ports in _original(_WEB_PORTS))

    def _service_rules(self) -> Iterator[str]:
        """Yield the rules that stop a LAN host from reaching the `kubernetes` Service by routing through this node.

        kube-proxy would forward that to a master over the VPN, from this node's address.
        """
        networks = self.networks if self.interface else []
        for network in networks:
            family = _family(network)
            no_pod = " ".join(f"{family} daddr != {each}" for each in networks if each.version == network.version)
            yield f'oifname "{self.interface}" {no_pod} ct original {family} daddr {network} jump restrict'


def format_chains(table: str, chains: Mapping[str, Iterable[str]], sets: Mapping[str, str] | None = None) -> str:
    """Return the nft commands that create a table, given the lines of each chain and the definition of each set."""
    body = "".join(f"set {name} {{ {definition} }}\n" for name, definition in (sets or {}).items())
    body += "".join(f"chain {name} {{\n" + "\n".join(rules) + "\n}\n" for name, rules in chains.items())
    return f"table {table} {{\n{body}}}\n"


def is_own(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `nft -j list ruleset` is the firewall's table or a part of it."""
    return any(body.get("name" if kind == "table" else "table") == TABLE_NAME for kind, body in entry.items())


def is_of_kairos(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of `nft -j list ruleset` is any table of Kairos, or a part of one."""
    return any(
        str(body.get("name" if kind == "table" else "table")).startswith("kairos_") for kind, body in entry.items()
    )


def _private_sources(lan: Sequence[LanAddress], uplinks: Sequence[str]) -> list[str]:
    """Return the nftables matches for packets from private networks."""
    networks: list[Any] = [each for each in private_networks(lan) if each != SHARED_ADDRESSES]
    matches = []
    for version, family in ((4, "ip"), (6, "ip6")):
        merged = collapse_addresses(each for each in networks if each.version == version)
        matches.append(f"{family} saddr {{ {', '.join(map(str, merged))} }}")
    # On a modem or at a public address, the shared addresses belong to the provider's other customers.
    to_provider = [name for name in uplinks if not has_private_ipv4(lan, name)]
    return [*matches, f"{_except_from(to_provider)}ip saddr {SHARED_ADDRESSES}"]


def _recording(source: Reach) -> Iterator[str]:
    """Yield rules of their own, because a full set ends its rule."""
    for name, (reach, protocol) in REFUSED.items():
        if reach is source:
            yield f"meta l4proto {protocol} update @{name} {{ ct original proto-dst }}"


def _original(ports: Sequence[str]) -> Iterator[str]:
    """Yield the nftables matches for connections that the client has made to these ports.

    Each has one port or range, because nft 1.0 lists a set of them in a form that it cannot read.
    """
    for protocol in PROTOCOLS:
        for numbers in filter(None, str(port_ranges(ports, protocol)).split(",")):
            yield f"meta l4proto {protocol} ct original proto-dst {numbers}"


def _except_from(interfaces: Iterable[str]) -> str:
    return "".join(f'iifname != "{name}" ' for name in interfaces)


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
