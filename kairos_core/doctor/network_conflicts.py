"""Checks the configuration against the networks of this machine, for conflicts that Kubernetes would not report."""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from kairos_core.agent.plan_preview import possible_roles
from kairos_core.config import Config
from kairos_core.config.cidr_overlap import KubernetesRange, kubernetes_ranges, overlap_warnings
from kairos_core.errors import KairosError
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.netlink import InterfaceAddress, interface_addresses
from kairos_core.model import Finding, Role, Severity
from kairos_core.registry.builtin_names import has_ranges_in_plugin, neighbour_elastic_ips
from kairos_core.registry.registry import PluginRegistry
from kairos_core.runtime.node_ip import wanted_addresses

_SHOWN = 4
"""Networks of this machine that a message names."""


@dataclass(frozen=True, slots=True)
class HostNetworks:
    """The networks of this machine; `is_routed` says whether the kernel has a way to an address."""

    cards: Sequence[InterfaceAddress]
    is_routed: Callable[[str], bool]

    @property
    def lan(self) -> list[InterfaceAddress]:
        """The addresses that are in a local network."""
        return [each for each in self.cards if is_lan_interface(each.interface) and not each.own.is_link_local]


def read_host_networks() -> HostNetworks:
    """Read the networks of this machine."""
    return HostNetworks(interface_addresses(), _is_routed)


def examine_host_networks(
    config: Config, plugins: PluginRegistry, around: HostNetworks | None = None
) -> Iterator[Finding]:
    """Yield the conflicts of the configuration with this machine's networks; none where no Kubernetes is to run."""
    try:
        roles = [role for role in possible_roles(config, plugins) if role is not Role.NONE]
    except KairosError:  # reported elsewhere
        return
    if not roles:
        return
    around, taken = around or read_host_networks(), kubernetes_ranges(config)
    if has_ranges_in_plugin(config):  # else `Config.warnings` has it
        yield from (Finding("addresses", Severity.WRONG, sentence, "") for sentence in overlap_warnings(config))
    yield from _lan(around, taken)
    yield from _elastic_ip(config, around, roles, taken)
    yield from _node_ip(config, around)
    yield from _services(around, taken)


def _lan(around: HostNetworks, taken: Sequence[KubernetesRange]) -> Iterator[Finding]:
    """Is the LAN inside the networks that Kubernetes gives out?"""
    for card in around.lan:
        for other in taken:
            clash = "" if card.is_lone else other.clash(card.own.network)
            if clash:
                message = (
                    f"the LAN {card.own.network} of {card.interface} {clash}: nodes and pods take each other's packets"
                )
                remedy = f"before the cluster starts, move theirs on all masters with {other.way_out}"
                yield Finding("addresses", Severity.WRONG, message, remedy)


def _elastic_ip(
    config: Config, around: HostNetworks, roles: Collection[Role], taken: Sequence[KubernetesRange]
) -> Iterator[Finding]:
    """Can neighbours resolve the elastic IP? One that routers learn by BGP needs no neighbours."""
    if not any(role.is_master for role in roles):
        return
    for eip in map(ip_address, neighbour_elastic_ips(config)):
        networks = [each for each in around.lan if not each.is_lone and each.own.version == eip.version]
        is_clash = any(other.clash(ip_network(eip)) for other in taken)  # `overlap_warnings` reports it
        if not is_clash and not any(eip in each.own.network for each in networks):
            shown = ", ".join(f"{each.own.network} of {each.interface}" for each in networks[:_SHOWN]) or "it has none"
            message = f"the elastic IP {eip} is in no network of this machine ({shown}), so nobody can reach it by ARP"
            remedy = "set kubevip.eip to a free address of the LAN, or tell routers of it by BGP"
            yield Finding("elastic IP", Severity.WRONG, message, remedy)


def _node_ip(config: Config, around: HostNetworks) -> Iterator[Finding]:
    """Does this machine have the node address that the operator's arguments name?"""
    ours = {str(each.own.ip) for each in around.cards}
    for host in wanted_addresses(config):
        if host not in ours:
            message = f"--node-ip={host} is no address of this machine, so Kubernetes does not take it for its node"
            yield Finding(
                "addresses", Severity.WRONG, message, "name one that `ip address` shows, or leave the flag out"
            )


def _services(around: HostNetworks, taken: Sequence[KubernetesRange]) -> Iterator[Finding]:
    """Does the kernel have a route to services? It looks for one before kube-proxy rewrites the address to a pod's."""
    lan = next((each.interface for each in around.lan if each.own.version == 4), None)
    networks = [other.network for other in taken if other.who == "services" and other.network.version == 4]
    for network in networks:
        if lan and not around.is_routed(str(network[1])):
            message = (
                f"there is no default route, so this machine itself reaches no service of the cluster ({network}): "
                "webhooks and extensions of the API fail"
            )
            remedy = f"ip route add {network} dev {lan}; and in the network's configuration, to last"
            yield Finding("default route", Severity.NOTE, message, remedy)


def _is_routed(host: str) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((host, 443))  # chooses a route; sends nothing
        except OSError:
            return False
        return True
