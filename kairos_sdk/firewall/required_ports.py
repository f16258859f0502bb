"""Lists the traffic that the local firewall must allow for peers and Kubernetes, with commands to allow it. No I/O.

If Kubernetes uses the VPN, other nodes reach it only through the VPN interface, so all traffic from there is allowed.
Pods and Services reach this machine from their own networks, with or without a VPN.

Source: docs.k3s.io, installation/requirements.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network

from kairos_core.host.lan_addresses import LanAddress
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.model import API_PORT, Finding, NodePlan, Preview, Severity
from kairos_sdk.firewall.commands import MDNS as MDNS  # noqa: PLC0414 - part of this module's interface
from kairos_sdk.firewall.commands import MDNS_GROUPS, Allowance, Blocker
from kairos_sdk.firewall.rules import TUNNEL_PORTS
from kairos_sdk.host.nftables import Packet, Passage, Ruleset, first_port, passages
from kairos_sdk.host.ufw import is_let_in

_STRANGERS = {4: "203.0.113.1", 6: "2001:db8::1"}
"""The sources of sample packets from the internet (RFC 5737, RFC 3849). They are evaluated, not sent."""

_TUNNELS = tuple(f"{port}/udp" for port in TUNNEL_PORTS)


@dataclass(frozen=True, slots=True)
class RequiredPorts:
    """The ports to open on the LAN ("6443/tcp", "2379-2380/tcp"), and the interface and networks to trust fully.

    `inside` lists the ports that are used on that interface. `for_nodes` are those of `ports` that Kubernetes uses
    outside the VPN, and that the internet must not reach. `api` are those of them that kubectl needs too.
    """

    ports: tuple[str, ...]
    interface: str = ""
    inside: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    member: str = ""  # a sample address of another node on that interface
    for_nodes: tuple[str, ...] = field(default=(), compare=False)
    api: tuple[str, ...] = field(default=(), compare=False)


def openings_of(peers: Sequence[str], previews: Sequence[tuple[NodePlan, Preview]]) -> RequiredPorts:
    """Return the ports required for peers, and for Kubernetes in every role that this machine may get.

    The VPN interface is recognized by name. If it is named like a LAN interface, only individual ports are listed.
    """
    kubernetes = tuple(dict.fromkeys(port for _, each in previews for port in each.inbound.ports))
    trusted = tuple(dict.fromkeys(network for _, each in previews for network in each.inbound.networks))
    interface = next((plan.attachment.interface for plan, _ in previews if plan.attachment.interface), None)
    # An elastic IP is a LAN address, and clients of the API come through the LAN.
    endpoint = dict.fromkeys(port for plan, each in previews if plan.attachment.endpoint for port in each.inbound.api)
    if interface is None or is_lan_interface(interface):
        for_nodes = tuple(port for port in kubernetes if port not in endpoint)
        api = tuple(port for port in for_nodes if any(port in each.inbound.api for _, each in previews))
        return RequiredPorts((*peers, *kubernetes), networks=trusted, for_nodes=for_nodes, api=api)
    return RequiredPorts((*peers, *endpoint), interface, kubernetes, trusted)


def examine_firewall(ruleset: Ruleset | None, ufw: str, openings: RequiredPorts, lan: Sequence[LanAddress]) -> Finding:
    """Return a finding that lists blocked ports, with the commands to open them. `ufw` is the text of ufw's rules."""
    if ruleset is None:
        message = "cannot read the firewall rules (this needs nft and root)"
        listed = ", ".join(openings.ports)
        return Finding(
            "firewall",
            Severity.NOTE,
            message,
            f"check that these ports are allowed: {listed}",
            code="firewall-unreadable",
        )
    allowed = Allowance(openings.ports, openings.interface, openings.networks, lan[0].interface if lan else "")
    packets = list(_packets(openings, lan))
    found = examine_packets("firewall", ruleset, packets, allowed, ufw)
    if found.verdict is Severity.OK:
        return _public_mdns(ruleset, ufw, lan) or found
    if public := _public_address(lan):
        private = _private_ports(openings)
        verdicts = {name: _verdict(ruleset, ufw, packet) for name, packet in packets if name in private}
        if blocked := [name for name, verdict in verdicts.items() if verdict is Severity.WRONG]:
            return _refusal(blocked, openings, public)
        # The user's rules may admit only the nodes, and a command for another port must not widen them.
        allowed = replace(allowed, ports=tuple(port for port in openings.ports if port not in private))
        found = examine_packets("firewall", ruleset, packets, allowed, ufw)
    if found.verdict is Severity.WRONG and openings.networks:
        return _with_forwarding(found, ruleset, openings)
    return found


def _verdict(ruleset: Ruleset, ufw: str, packet: Packet) -> Severity:
    return examine_packets("firewall", ruleset, [("", packet)], Allowance(), ufw).verdict


def _public_mdns(ruleset: Ruleset, ufw: str, lan: Sequence[LanAddress]) -> Finding | None:
    """Return a note if a firewall has a rule that opens mDNS' port to the internet."""
    for address in (each for each in lan if ip_address(each.host).is_global):
        stranger = _STRANGERS[ip_address(address.host).version]
        query = Packet("udp", 5353, address.interface, stranger, destination=address.host)
        has_firewall = _verdict(ruleset, ufw, replace(query, port=5354)) is Severity.WRONG
        if has_firewall and _verdict(ruleset, ufw, query) is Severity.OK:
            return Finding(
                "firewall",
                Severity.NOTE,
                f"the firewall opens {MDNS} (mDNS) to the internet at {address.host}. Kairos does not answer there, "
                "but other programs, such as avahi, may",
                "remove that port from the firewall's rules, and run the doctor again: it prints a rule for multicast "
                "only, if one is needed",
                code="mdns-port-public",
            )
    return None


def _public_address(lan: Sequence[LanAddress]) -> str | None:
    """Return a public address of this machine, in the IP version that the nodes use.

    Most homes have public IPv6 addresses, behind the firewall of their router.
    """
    used = [each for each in lan if ":" not in each.host] or lan
    return next((each.host for each in used if ip_address(each.host).is_global), None)


def _private_ports(openings: RequiredPorts) -> list[str]:
    """Return the ports that no command opens at a public address."""
    return [port for port in openings.ports if port in openings.for_nodes or port in _TUNNELS]


def _refusal(blocked: Sequence[str], openings: RequiredPorts, public: str) -> Finding:
    """Return a finding without commands, because only the user knows the addresses of the other nodes."""
    ports = ", ".join(_private_ports(openings))
    remedy = f"use the VPN, or allow {ports} only from the addresses of all nodes, including this one"
    if openings.api:
        remedy += f". Allow {', '.join(openings.api)} also from the computers that run kubectl"
    if tunnel := next((port for port in blocked if port in _TUNNELS), None):
        message = (
            f"the firewall blocks {tunnel}, which pods need without the VPN. That port has no authentication, and "
            f"this machine has the public address {public}"
        )
        return Finding("pod network", Severity.WRONG, message, remedy, code="tunnel-port-public")
    message = (
        f"the firewall blocks {', '.join(blocked)}, which Kubernetes needs without the VPN. This machine has the "
        f"public address {public}, so Kairos does not open that to everybody"
    )
    return Finding("Kubernetes ports", Severity.WRONG, message, remedy, code="kubernetes-ports-blocked")


def _with_forwarding(found: Finding, ruleset: Ruleset, openings: RequiredPorts) -> Finding:
    """Add the commands that let traffic through to pods and from them, so that a firewall is opened only once.

    ufw drops forwarded packets by default, and `kairos deploy` opens it before any pod exists.
    """
    allowed = Allowance(interface=openings.interface, networks=openings.networks)
    forwarding = examine_packets(found.check, ruleset, list(_forwarded_packets(openings)), allowed)
    if forwarding.verdict is not Severity.WRONG:
        return found
    commands = tuple(dict.fromkeys((*found.commands, *forwarding.commands)))
    return replace(
        found, message=f"{found.message}; {forwarding.message}", remedy="; ".join(commands), commands=commands
    )


def examine_packets(
    check: str, ruleset: Ruleset, packets: Sequence[tuple[str, Packet]], allowed: Allowance, ufw: str = ""
) -> Finding:
    """Check whether the firewall rules accept the sample packets, and return the result as a finding.

    The suggested fix covers every chain that drops a packet.
    """
    names: dict[Passage, dict[str, None]] = {each: {} for each in Passage}
    blockers: list[Blocker] = []
    for name, packet in packets:
        for chain, found in passages(ruleset, packet):
            blocker = Blocker(chain, ruleset)
            passage = found
            if found is Passage.UNKNOWN and ufw and chain["hook"] == "input" and blocker.manager == "ufw":
                is_open = is_let_in(ufw, packet, by_default=chain.get("policy") != "drop")
                passage = Passage.OPEN if is_open else Passage.SHUT
            names[passage][name] = None
            if passage is Passage.SHUT and all(each.chain is not chain for each in blockers):
                blockers.append(blocker)
    if blockers:
        who = list(dict.fromkeys(map(str, blockers)))
        verb = f"block{'s' * (len(who) == 1)}{' forwarding of' * bool(packets[0][1].out)}"
        scripts = dict.fromkeys(tuple(each.commands(allowed)) for each in blockers)
        commands = tuple(command for script in scripts for command in script)
        message = f"{' and '.join(who)} {verb} {', '.join(names[Passage.SHUT])}"
        return Finding(
            check,
            Severity.WRONG,
            message,
            "; ".join(commands),
            commands=commands,
            code="firewall-blocks",
            subject=check,
        )
    if names[Passage.UNKNOWN]:
        message = f"the rules are too complex to tell whether they allow {', '.join(names[Passage.UNKNOWN])}"
        return Finding(
            check,
            Severity.NOTE,
            message,
            "check the firewall rules yourself: they must allow these ports from the other nodes",
            code="firewall-unclear",
            subject=check,
        )
    listed = ", ".join(allowed.ports or dict.fromkeys(name for name, _ in packets))
    if any(packet.out for _, packet in packets):
        return Finding(check, Severity.OK, f"the loaded firewall rules allow forwarding of {listed}")
    return Finding(
        check, Severity.OK, f"the loaded firewall rules allow incoming {listed}; outgoing traffic is not checked"
    )


def _packets(openings: RequiredPorts, lan: Sequence[LanAddress]) -> Iterator[tuple[str, Packet]]:
    """Yield a label and a sample packet for each kind of traffic that must be allowed."""
    interface, host = (lan[0].interface, lan[0].host) if lan else ("", "")
    for port in openings.ports:
        if port == MDNS:
            group = MDNS_GROUPS["ip6" if ":" in host else "ip"]
            yield f"{port} (mDNS)", Packet("udp", 5353, interface, host, destination=group, source_port=5353)
        else:
            yield port, Packet(*first_port(port), interface, host, destination=host)
    for port in openings.inside:
        packet = Packet(*first_port(port), openings.interface, openings.member, destination=openings.member)
        yield f"{port} on {openings.interface}", packet
    for network in openings.networks:
        first = str(ip_network(network, strict=False)[1])
        yield f"pods and services ({network})", Packet("tcp", API_PORT, "cni0", first, destination=first)


def _forwarded_packets(openings: RequiredPorts) -> Iterator[tuple[str, Packet]]:
    """Yield sample packets between the VPN and a pod on this machine."""
    pod = str(ip_network(openings.networks[0], strict=False)[2])
    label = "the traffic of pods"
    yield label, Packet("tcp", 443, "cni0", pod, out=openings.interface or "cni0", destination=pod)
    if openings.interface:
        yield label, Packet("tcp", 443, openings.interface, openings.member, out="cni0", destination=pod)
