"""Checks the configuration against the networks of this machine, for conflicts that Kubernetes would not report."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network

from kairos_app.doctor.pod_ip_versions import examine_pod_ip_versions
from kairos_app.health.cluster_checks import configuration_advice
from kairos_core.agent.plan_preview import possible_roles
from kairos_core.config import Config
from kairos_core.config.cidr_overlap import KubernetesRange, kubernetes_ranges, overlap_warnings
from kairos_core.errors import KairosError
from kairos_core.host.lan_addresses import routed_versions
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.netlink import InterfaceAddress, interface_addresses
from kairos_core.model import Finding, FindingKind, Role, Severity
from kairos_core.registry.builtin_names import has_ranges_in_plugin, neighbour_elastic_ips, runs_over_overlay
from kairos_core.registry.registry import PluginRegistry
from kairos_core.runtime.node_ip import wanted_addresses
from kairos_core.system import IS_LINUX
from kairos_sdk.kernel.sysctls import has_ipv6

_SHOWN = 4
"""Maximum number of local networks listed in a message."""

_UNIQUE_LOCAL = ip_network("fc00::/7")  # RFC 4193

_ELASTIC_IP_OUTSIDE = FindingKind("elastic-ip-outside", is_per_machine=True)
_NETWORK_OVERLAP = FindingKind("network-overlap", is_per_machine=True)
_NODE_IP_MISSING = FindingKind("node-ip-missing", is_per_machine=True)


@dataclass(frozen=True, slots=True)
class HostNetworks:
    """This machine's addresses."""

    cards: Sequence[InterfaceAddress]
    versions: frozenset[int] = frozenset()
    """The IP versions in which this machine reaches other sites."""
    allows_ipv6: bool = True
    """Whether the kernel lets new interfaces have IPv6 addresses."""

    @property
    def lan(self) -> list[InterfaceAddress]:
        """The addresses of LAN interfaces, except link-local ones."""
        return [each for each in self.cards if is_lan_interface(each.interface) and not each.own.is_link_local]

    @property
    def internet_versions(self) -> frozenset[int]:
        """Like `versions`, but empty if the machine routes only IPv6 from local addresses, and so has no internet."""
        has_public_ipv6 = any(each.own.version == 6 and each.own.ip not in _UNIQUE_LOCAL for each in self.lan)
        return self.versions if has_public_ipv6 or 4 in self.versions else frozenset()


def read_host_networks() -> HostNetworks:
    allows_ipv6 = has_ipv6() or not IS_LINUX  # `kairos plan` also runs on laptops
    return HostNetworks(interface_addresses(), versions=routed_versions(), allows_ipv6=allows_ipv6)


def examine_host_networks(
    config: Config, plugins: PluginRegistry, around: HostNetworks | None = None, *, may_be_master: bool = True
) -> Iterator[Finding]:
    """Yield conflicts between the configuration and this machine's networks, if the machine will run Kubernetes.

    Without `may_be_master`, a machine in the VPN need not be in the LAN of the elastic IP.
    """
    try:
        roles = [role for role in possible_roles(config, plugins) if role is not Role.NONE]
    except KairosError:  # reported elsewhere
        return
    if not roles:
        return
    around = around or read_host_networks()
    taken = kubernetes_ranges(config)
    if has_ranges_in_plugin(config):  # otherwise `Config.warnings` reports it
        for sentence in overlap_warnings(config):
            yield replace(configuration_advice(sentence), check="addresses", verdict=Severity.WRONG)
    yield from _lan(around, taken)
    if may_be_master or not runs_over_overlay(config):
        yield from _elastic_ip(config, around, roles, taken)
    yield from _node_ip(config, around)
    yield from examine_pod_ip_versions(config, around.internet_versions, allows_ipv6=around.allows_ipv6)


def _lan(around: HostNetworks, taken: Sequence[KubernetesRange]) -> Iterator[Finding]:
    """Report a LAN, or a network of containers, virtual machines or a VPN, that overlaps the pods or Services."""
    lan = around.lan
    for address in around.cards:
        for other in taken:
            network = address.own.network
            is_own = address not in lan and other.who == "pods" and network.prefixlen > other.network.prefixlen
            clash = "" if address.is_lone or is_own else other.clash(network)  # each node has a part of the pod range
            if clash:
                kind = "LAN" if address in lan else "network"
                message = f"the {kind} {network} of {address.interface} {clash}, so traffic will be misrouted"
                remedy = f"before the cluster starts, change that range on all masters with {other.way_out}"
                yield Finding(
                    "addresses",
                    Severity.WRONG,
                    message,
                    remedy,
                    kind=_NETWORK_OVERLAP,
                    subject=f"{network} {address.interface} {other.who}",
                )


def _elastic_ip(
    config: Config, around: HostNetworks, roles: Collection[Role], taken: Sequence[KubernetesRange]
) -> Iterator[Finding]:
    """Report an elastic IP that is outside the local subnets, unless it is announced by BGP instead of ARP."""
    if not any(role.is_master for role in roles):
        return
    for eip in map(ip_address, neighbour_elastic_ips(config)):
        networks = [each for each in around.lan if not each.is_lone and each.own.version == eip.version]
        is_clash = any(other.clash(ip_network(eip)) for other in taken)  # `overlap_warnings` reports it
        if not is_clash and not any(eip in each.own.network for each in networks):
            shown = ", ".join(f"{each.own.network} of {each.interface}" for each in networks[:_SHOWN]) or "none"
            message = f"the elastic IP {eip} is outside this machine's subnets ({shown}), so ARP cannot reach it"
            remedy = "set kubevip.eip to a free address of the LAN, or announce it by BGP"
            if Role.WORKER in roles and runs_over_overlay(config):
                remedy += ". If this machine is at another site, set p2p.role: worker"
            yield Finding("elastic IP", Severity.WRONG, message, remedy, kind=_ELASTIC_IP_OUTSIDE, subject=str(eip))


def _node_ip(config: Config, around: HostNetworks) -> Iterator[Finding]:
    """Report a `--node-ip` argument that is not an address of this machine."""
    ours = {str(each.own.ip) for each in around.cards}
    for host in wanted_addresses(config):
        if host not in ours:
            message = f"--node-ip={host} is not an address of this machine, so Kubernetes will not use it"
            yield Finding(
                "addresses",
                Severity.WRONG,
                message,
                "set --node-ip to an address that `ip address` shows, or remove the flag",
                kind=_NODE_IP_MISSING,
                subject=host,
            )
