"""Checks that the machines, the cluster's nodes and this computer have an IP version in common."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

import click

from kairos_app.cli.output import printable
from kairos_core.host.lan_addresses import routed_versions
from kairos_core.host.lan_interfaces import has_lan_name
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import Facts
from kairos_deploy.machine import Machine
from kairos_deploy.processes import DeployError
from kairos_sdk.overlay.entries import VPN_TOPIC, read_ip_versions

MAX_NAMED = 5
"""Machines of each IP version that a message names."""


@dataclass(frozen=True, slots=True)
class Host:
    """A machine, the IP versions in which it reaches other sites, and the networks that it reaches in any case."""

    name: str
    versions: frozenset[int]
    networks: tuple[IPv4Network | IPv6Network, ...] = ()

    @classmethod
    def of_facts(cls, name: str, facts: Facts) -> Host:
        versions = frozenset(version for version in (4, 6) if facts.has(f"ipv{version}"))
        return cls(name, versions, tuple(_lan_networks(facts)))

    @classmethod
    def of_entry(cls, name: str, entry: Mapping[str, object]) -> Host:
        """Describe a node by its `vpn` entry in the ledger."""
        versions, hosts = read_ip_versions(entry)
        networks = []
        for host in hosts:
            with suppress(ValueError):
                networks.append(ip_network(host))
        return cls(name, versions, tuple(networks))

    def shares_network(self, other: Host) -> bool:
        return any(a.version == b.version and a.overlaps(b) for a in self.networks for b in other.networks)


async def check_ip_versions(
    machines: Sequence[Machine], config: ConfigFile, bridge: Bridge, *, has_cluster: bool
) -> None:
    """Raise DeployError if a missing IP version would keep the machines apart, or this computer away from them.

    Only warn if a machine that is unknown so far could connect them.
    """
    if config.summary.has_relays or all(machine.status.is_ready for machine in machines):
        return
    nodes = await _cluster_nodes(bridge, machines) if has_cluster else None
    hosts = [*(Host.of_facts(machine.name, machine.facts) for machine in machines), *(nodes or ())]
    problem = describe_split(hosts)
    if not problem and nodes is None:
        problem = describe_unreachable(routed_versions(), hosts)
        if problem and await _logs_in_directly(machines):
            return
    if not problem:
        return
    knows_all = nodes is not None if has_cluster else len(machines) >= (config.summary.nodes or 0)
    if knows_all:
        raise DeployError(f"nothing was changed, because {problem}")
    click.echo(f"Warning: {problem}", err=True)


def describe_split(hosts: Sequence[Host]) -> str:
    """Return the problem and its fix if some hosts have only IPv4, the others only IPv6, and nothing connects them."""
    ipv4 = [host for host in hosts if host.versions == {4}]
    ipv6 = [host for host in hosts if host.versions == {6}]
    if not ipv4 or not ipv6 or any(host.versions == {4, 6} for host in hosts):
        return ""
    if any(one.shares_network(other) for one in ipv4 for other in ipv6):
        return ""
    return (
        f"{_having(ipv4)} only IPv4, and {_having(ipv6)} only IPv6, so they cannot reach each other. Give one of them "
        "both IP versions, add a machine that has both, or list such a relay in p2p.relays."
    )


def describe_unreachable(own: frozenset[int], hosts: Sequence[Host]) -> str:
    """Return the problem and its fix if all hosts have only the IP version that this computer lacks."""
    if not own or not all(host.versions and host.versions.isdisjoint(own) for host in hosts):
        return ""
    ours, theirs = (4, 6) if 4 in own else (6, 4)
    return (
        f"this computer has only IPv{ours}, and {_having(hosts)} only IPv{theirs}, so it cannot reach the cluster. "
        f"Use a network with IPv{theirs}, give a machine an IPv{ours} address, or list a relay that has both in "
        "p2p.relays."
    )


async def _cluster_nodes(bridge: Bridge, machines: Sequence[Machine]) -> list[Host] | None:
    """Return the cluster's nodes apart from these machines, or None if the bridge knows none."""
    status = await bridge.status()
    entries = await bridge.get(f"ledger/{VPN_TOPIC}")
    nodes = [each for each in status["machines"] if each["kind"] == "node"] if status else []
    known = {each["peer"]: each["name"] for each in nodes if isinstance(entries.get(each["peer"]), dict)}
    if not known:
        return None
    named = {machine.status.peer for machine in machines}
    return [Host.of_entry(name, entries[peer]) for peer, name in known.items() if peer not in named]


async def _logs_in_directly(machines: Sequence[Machine]) -> bool:
    """Return True if ssh reaches a machine without a jump host or a forwarded port, as in a LAN or another VPN."""
    for machine in machines:
        with suppress(ValueError):
            if not ip_address(await machine.ssh.dialed_address()).is_loopback:
                return True
    return False


def _lan_networks(facts: Facts) -> Iterator[IPv4Network | IPv6Network]:
    """Parse the lines INTERFACE ADDRESS SIZE. /proc/net has them in hex: IPv4 little-endian, and with a mask."""
    for line in facts.all("network"):
        with suppress(ValueError):
            interface, address, size = line.split()
            packed = bytes.fromhex(address)
            if len(packed) == 4:
                network = ip_network((packed[::-1], int(size, 16).bit_count()), strict=False)
            else:
                network = ip_network((packed, int(size, 16)), strict=False)
            if network.prefixlen and not network.is_link_local and has_lan_name(interface):
                yield network


def _having(hosts: Sequence[Host]) -> str:
    names = printable(", ".join(host.name[:64] for host in hosts[:MAX_NAMED]))
    if len(hosts) > MAX_NAMED:
        names += f" and {len(hosts) - MAX_NAMED} more"
    return f"{names} has" if len(hosts) == 1 else f"{names} have"
