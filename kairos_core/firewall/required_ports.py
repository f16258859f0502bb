"""Lists the traffic that the local firewall must allow for peers and Kubernetes, with commands to allow it. No I/O.

If Kubernetes uses the VPN, other nodes reach it only through the VPN interface, so all traffic from there is allowed.
Pods and Services reach this machine from their own networks, with or without a VPN.

Sources: docs.k3s.io, installation/requirements; firewall-cmd(1); ufw(8); nft(8).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Any

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.nftables import Packet, Passage, passage, shutting_chain
from kairos_core.host.ufw import is_let_in
from kairos_core.model import API_PORT, Finding, NodePlan, Preview, Severity

Ruleset = Sequence[Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class RequiredPorts:
    """The ports to open on the LAN ("6443/tcp", "2379-2380/tcp"), and the interface and networks to trust fully.

    `inside` lists the ports that are used on that interface.
    """

    ports: tuple[str, ...]
    interface: str = ""
    inside: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()


def openings_of(peers: Sequence[str], previews: Sequence[tuple[NodePlan, Preview]]) -> RequiredPorts:
    """Return the ports required for peers, and for Kubernetes in every role that this machine may get.

    The VPN interface is recognized by name. If it is named like a LAN interface, only individual ports are listed.
    """
    kubernetes = tuple(dict.fromkeys(port for _, each in previews for port in each.inbound.ports))
    trusted = tuple(dict.fromkeys(network for _, each in previews for network in each.inbound.networks))
    interface = next((plan.attachment.interface for plan, _ in previews if plan.attachment.interface), None)
    if interface is None or is_lan_interface(interface):
        return RequiredPorts((*peers, *kubernetes), networks=trusted)
    # An elastic IP is a LAN address, and clients of the API come through the LAN.
    endpoint = dict.fromkeys(port for plan, each in previews if plan.attachment.endpoint for port in each.inbound.api)
    return RequiredPorts((*peers, *endpoint), interface, kubernetes, trusted)


def examine_firewall(ruleset: Ruleset | None, ufw: str, openings: RequiredPorts, lan: Sequence[LanAddress]) -> Finding:
    """Return a finding that lists blocked ports, with the commands to open them. `ufw` is the text of ufw's rules."""
    listed = ", ".join(openings.ports)
    if ruleset is None:
        message = "cannot read the firewall rules (this needs nft and root)"
        return Finding("firewall", Severity.NOTE, message, f"check that these ports are allowed: {listed}")
    found = {name: _passage(ruleset, ufw, packet) for name, packet in _packets(openings, lan)}
    blocked = [name for name, each in found.items() if each is Passage.SHUT]
    if blocked:
        chains = (shutting_chain(ruleset, packet) for _, packet in _packets(openings, lan))
        chain = next(filter(None, chains), "inet filter input")
        kind = _kind(ruleset)
        who = kind if kind != "nftables" else f"the chain {chain!r} of nftables"
        remedy = "; ".join(_COMMANDS[kind](openings, chain))
        return Finding("firewall", Severity.WRONG, f"{who} blocks {', '.join(blocked)}", remedy)
    if Passage.UNKNOWN in found.values():
        message = f"the rules are too complex to check whether they allow these ports: {listed}"
        return Finding("firewall", Severity.OK, message)
    return Finding("firewall", Severity.OK, f"the required ports are allowed: {listed}")


def _packets(openings: RequiredPorts, lan: Sequence[LanAddress]) -> Iterator[tuple[str, Packet]]:
    """Yield a label and a sample packet for each kind of traffic that must be allowed."""
    interface, source = (lan[0].interface, lan[0].host) if lan else ("", "")
    for port in openings.ports:
        yield port, Packet(*first_port(port), interface, source)
    for port in openings.inside:
        yield f"{port} on {openings.interface}", Packet(*first_port(port), openings.interface)
    for network in openings.networks:
        first = ip_network(network, strict=False)[1]
        yield f"pods and services ({network})", Packet("tcp", API_PORT, "cni0", str(first))


def first_port(port: str) -> tuple[str, int]:
    """Return the protocol and the first number of a port or range such as "2379-2380/tcp"."""
    numbers, _, protocol = port.partition("/")
    return protocol, int(numbers.partition("-")[0])


def _kind(ruleset: Ruleset) -> str:
    """Return which firewall created the rules, from the table and chain names that firewalld and ufw use."""
    if any(entry.get("table", {}).get("name") == "firewalld" for entry in ruleset):
        return "firewalld"
    chains = (str(entry.get("chain", {}).get("name")) for entry in ruleset)
    return "ufw" if any(name.startswith("ufw-") for name in chains) else "nftables"


def _passage(ruleset: Ruleset, ufw: str, packet: Packet) -> Passage:
    """Return whether the firewall accepts a packet. If ufw's nftables rules are unclear, use its own rules file."""
    found = passage(ruleset, packet)
    if found is not Passage.UNKNOWN or _kind(ruleset) != "ufw" or not ufw:
        return found
    chains = [entry.get("chain", {}) for entry in ruleset]
    is_strict = any(chain.get("hook") == "input" and chain.get("policy") == "drop" for chain in chains)
    return Passage.OPEN if is_let_in(ufw, packet, by_default=not is_strict) else Passage.SHUT


def _by_protocol(openings: RequiredPorts) -> dict[str, list[str]]:
    ports: dict[str, list[str]] = {}
    for port in openings.ports:
        numbers, _, protocol = port.partition("/")
        ports.setdefault(protocol, []).append(numbers)
    return ports


def _nftables(openings: RequiredPorts, chain: str) -> Iterator[str]:
    insert = f"nft insert rule {chain}"
    for protocol, ports in _by_protocol(openings).items():
        yield f"{insert} {protocol} dport '{{ {', '.join(ports)} }}' accept"
    if openings.interface:
        yield f"{insert} iifname {openings.interface} accept"
    for family, version in (("ip", 4), ("ip6", 6)):
        networks = [each for each in openings.networks if ip_network(each).version == version]
        if networks and chain.startswith((f"{family} ", "inet ")):
            yield f"{insert} {family} saddr '{{ {', '.join(networks)} }}' accept"


def _firewalld(openings: RequiredPorts, _: str) -> Iterator[str]:
    command = "firewall-cmd --permanent"
    yield " ".join((command, *(f"--add-port={port}" for port in openings.ports)))
    if openings.interface:
        yield f"{command} --zone=trusted --add-interface={openings.interface}"
    if openings.networks:
        yield " ".join((command, "--zone=trusted", *(f"--add-source={each}" for each in openings.networks)))
    yield "firewall-cmd --reload"


def _ufw(openings: RequiredPorts, _: str) -> Iterator[str]:
    for protocol, ports in _by_protocol(openings).items():
        yield f"ufw allow proto {protocol} to any port {','.join(ports).replace('-', ':')}"
    if openings.interface:
        yield f"ufw allow in on {openings.interface}"
    yield from (f"ufw allow from {network}" for network in openings.networks)


_COMMANDS = {"nftables": _nftables, "firewalld": _firewalld, "ufw": _ufw}
