"""Finds the ports that the machine's present firewall leaves open, and that somebody may miss after the upgrade.

Releases up to 0.9.0 leave the node ports open. They also leave applications open without their plugin, and Kubernetes'
ports with flags such as --node-ip. The owner decides on such a port by putting it into either list of `p2p.open_ports`.
"""

import asyncio
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from kairos_app.cli.upgrade_checks.upgraded_node import Interruption, UpgradedNode
from kairos_app.doctor.native_routing import examine_native_routing
from kairos_core.errors import EngineError, NetworkError
from kairos_core.host.lan_addresses import default_interface, lan_addresses
from kairos_core.host.netlink import all_routes, interface_addresses
from kairos_core.interfaces import Engine
from kairos_core.registry.builtin_names import added_api_names, has_default_firewall
from kairos_sdk.firewall.internet import is_public_address, private_networks, public_addresses
from kairos_sdk.firewall.port_filter import FORMER_MARKER, MARKER
from kairos_sdk.firewall.rules import TABLE, PortFilter
from kairos_sdk.firewall.settings import SECTION, Policy, Reach, as_written, includes
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.listening_ports import Connection, tcp_connections
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.host.service_connections import answered_connections
from kairos_sdk.kernel.nft import run_nft
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.served_ports import served_ports

MAX_NAMED = 16
"""How often one refusal may name a port, because its length is limited. The next attempt names the others."""


class Use(NamedTuple):
    """A port, such as "30080/tcp", and where its clients are. `client` is "" if none was seen."""

    port: str
    source: Reach
    client: str = ""


def closing_ports(node: UpgradedNode) -> Iterator[Interruption]:
    """Yield what the firewall would close, although no setting says whether it may."""
    if find_nft() is None or _has_present_rules():
        return
    ports = node.port_filter()
    uses = list(_of_applications(node, ports)) if ports.closes_applications else []
    if ports.closes_kubernetes and has_default_firewall(node.config) and has_default_firewall(node.current):
        uses += _of_kubernetes(node, ports)
        if ports.inbound.has_custom_cni and _cuts_routed_pods(ports):
            yield Interruption("drop the pods' packets that your CNI plugin routes", "p2p.vpn.firewall", False)
    yield from interruptions(uses, ports.policy)


def interruptions(uses: Iterable[Use], policy: Policy) -> Iterator[Interruption]:
    """Yield the lists that keep the undecided ports open for the clients that were seen. No I/O."""
    widest: dict[str, Use] = {}
    for use in sorted(uses, key=lambda each: (bool(each.client), each.source), reverse=True):
        if (
            not _is_decided(use, policy)
            and len(widest) + sum(bool(each.client) for each in widest.values()) < MAX_NAMED
        ):
            widest.setdefault(use.port, use)
    for reach in (Reach.INTERNET, Reach.PRIVATE):
        listed = [use for use in widest.values() if (use.source if use.client else Reach.PRIVATE) is reach]
        effects = []
        if used := [use for use in listed if use.client]:
            effects.append(f"close port {_numbers(used)} to {reach.origin} (in use, as by {used[0].client})")
        if len(used) < len(listed):
            effects.append("close the idle ports under private")
        if listed:
            value = [as_written(port) for port in (*policy.open_ports.of(reach), *(use.port for use in listed))]
            yield Interruption(", and ".join(effects), f"{SECTION}.{reach.key}", value)


def _is_decided(use: Use, policy: Policy) -> bool:
    """A machine without visitors suggests a port under `private`. That must not cut off those of another machine."""
    private = policy.open_ports.private
    if use.client and use.source is Reach.INTERNET:
        private = tuple(each for each in private if "-" in each)  # only the owner writes a range
    return includes((*policy.open_ports.internet, *private), use.port)


def _numbers(uses: Iterable[Use]) -> str:
    return ", ".join(str(as_written(use.port)) for use in uses)


def _has_present_rules() -> bool:
    """Return True if the kernel has the table of a release that knows `p2p.open_ports`."""
    try:
        asyncio.run(run_nft(f"list chain {TABLE} closed"))
    except NetworkError:
        return False
    return True


def _of_applications(node: UpgradedNode, ports: PortFilter) -> Iterator[Use]:
    """The kernel remembers a visitor for only two minutes. So where others can come, every open port counts."""
    lan = lan_addresses()
    private = private_networks(lan)
    cluster = [*ports.networks, *map(ip_network, ports.vpn_networks)]
    inside = [*cluster, *(ip_network(each.own.ip) for each in interface_addresses())]
    with suppress(OSError):  # a kernel that cannot list its connections
        for protocol, flow, server in answered_connections():
            client = flow.source.host
            source = Reach.PRIVATE if _is_in(client, private) else Reach.INTERNET
            is_from_outside = not _is_in(client, inside) and not _is_in(flow.destination.host, cluster)
            if is_from_outside and _is_in(server.host, cluster) and source > ports.policy.applications:
                yield Use(f"{flow.destination.port}/{protocol}", source, client)
    if ports.policy.private or any(":" not in each for each in public_addresses(lan)):  # homes have public IPv6 too
        yield from (Use(port, Reach.INTERNET) for port in asyncio.run(_open_application_ports(node)))


async def _open_application_ports(node: UpgradedNode) -> list[str]:
    """Return the ports that the present rules leave open. Only a master knows their protocols, and the host ports."""
    served = await _served(node.engine)
    marker = node.state / FORMER_MARKER
    if not marker.exists():
        return served
    try:
        numbers = [int(each) for each in json.loads(read_or_empty(marker))]
    except ValueError, TypeError:  # no master has listed any yet
        return []
    ports = []
    for number in numbers:
        ports += [port for port in served if port.startswith(f"{number}/")] or [f"{number}/tcp"]
    return ports


async def _served(engine: Engine) -> list[str]:
    with suppress(EngineError):
        if kubeconfig := (await engine.status()).kubeconfig:
            return [each.port for each in await served_ports(KubernetesClient(kubeconfig.get_secret_value(), "kairos"))]
    return []


def _of_kubernetes(node: UpgradedNode, ports: PortFilter) -> Iterator[Use]:
    own = {str(each.own.ip): each.interface for each in interface_addresses()}
    private = private_networks(lan_addresses())
    for connection in tcp_connections():
        source = Reach.PRIVATE if _is_in(connection.peer, private) else Reach.INTERNET
        if is_blocked(connection, ports, own):
            yield Use(f"{connection.port}/tcp", source, connection.peer)
    # The clients of a name in the API's certificate may not be connected now.
    if not (node.state / MARKER).exists() and set(added_api_names(node.config)) - set(ports.endpoints):
        yield from (Use(port, Reach.INTERNET) for port in ports.inbound.api)


def is_blocked(connection: Connection, ports: PortFilter, own: Mapping[str, str]) -> bool:
    """Return True if the firewall would block the client of a connection. `own` has the interface of each address."""
    port = f"{connection.port}/tcp"
    if not includes(ports.ports, port):
        return False
    if port in ports.inbound.api and connection.address in ports.endpoints:
        return False
    vpn = [ip_network(each) for each in ports.vpn_networks]
    peer = connection.peer
    is_inside = peer in own or ip_address(peer).is_loopback or _is_in(peer, [*vpn, *ports.networks])
    if is_inside or _is_in(connection.address, vpn):  # the latter from a guest, or from another site's LAN
        return False
    for card in ports.open_cards:
        is_on_card = card.interface in ("", own.get(connection.address)) and includes(card.ports, port)
        if is_on_card and (card.is_public or not is_public_address(peer)):
            return False
    return connection.is_open or not is_public_address(peer)  # scanners leave closed connections


def _cuts_routed_pods(ports: PortFilter) -> bool:
    admitted = {each.interface for each in ports.open_cards if each.routes_pods}
    filtered = set(ports.uplinks(lan_addresses(), default_interface())) - admitted
    routes = [each for each in all_routes() if each.interface in filtered]
    return "" not in admitted and any(examine_native_routing(ports, routes, filtered))


def _is_in(host: str, networks: Sequence[IPv4Network | IPv6Network]) -> bool:
    return any(ip_address(host) in each for each in networks)
