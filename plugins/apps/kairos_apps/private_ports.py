"""Closes the ports that Kubernetes serves on a node to the internet, or to everything but the VPN.

Host ports, k3s' ServiceLB and node ports all translate the destination, so such packets never reach an input chain, or
the port list of a host's firewall. The rules recognize them by that translation. A new Service is therefore closed from
its first packet, and also while no master runs. Source: nft(8).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from kairos_apps.listing import PRIVATE_PORTS, SERVICE_PORTS, WEB_PORTS, responsible_master
from kairos_core import Inbound, JobHost, NetworkError
from kairos_core.host.lan_addresses import LanAddress, default_interface, lan_addresses
from kairos_sdk.firewall.boot_service import BootService
from kairos_sdk.firewall.internet import private_networks, public_addresses
from kairos_sdk.firewall.port_filter import CHECK_INTERVAL, check_interval, with_interfaces
from kairos_sdk.firewall.rules import POD_INTERFACES, PortFilter, format_chains
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.files import read_or_empty, write_file
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kernel.nft import remove_table
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredState

TABLE = "inet kairos_apps"
BOOT_SERVICE = "kairos-private-apps"

ALL_NODE_PORTS = "30000-32767"
"""Kubernetes' default range. It stays open until a master lists the Services of the type NodePort."""

_NOT_OF_PODS = ("cni-podman*", "lxcbr*")
"""The bridges of Podman 3 and LXC, whose names look like those of a CNI plugin."""

KUBE_PROXY_MARK = 0x4000
"""The bit with which kube-proxy marks a connection from outside. Source: its option --iptables-masquerade-bit."""


def format_table(  # noqa: PLR0913 - the keyword arguments are optional
    interface: str,
    node_ports: Iterable[object],
    *,
    open_ports: Iterable[object] | None = None,
    cluster: PortFilter | None = None,
    lan: Sequence[LanAddress] = (),
    default: str | None = None,
    admits_lan: bool = False,
) -> str:
    """Return the nft commands that create the table.

    `interface` is the VPN's. `node_ports` lead to ports 80 and 443, and `open_ports` to Services of the type NodePort.
    `cluster` has the ranges of pods, Services and the VPN. `default` is the interface of the default route.
    With `admits_lan`, private source addresses pass, and so does everything that Kubernetes does not redirect.
    """
    cluster = cluster or PortFilter(interface=interface, inbound=Inbound())
    trusted = list(cluster.trusted_rules(cluster.uplinks(lan, default)))
    web = _port_set((*WEB_PORTS, *node_ports))
    exempt = ALL_NODE_PORTS if open_ports is None else _port_set(open_ports)
    restrict = [*trusted, "ct state related accept"]
    if admits_lan:
        restrict += (f"{_family(str(each))} saddr {each} accept" for each in private_networks(lan))
    if exempt:
        restrict.append(f"meta l4proto {{ tcp, udp, sctp }} ct original proto-dst {{ {exempt} }} accept")
    chains: dict[str, Iterable[str]] = {"restrict": (*restrict, "counter drop"), "translated": _translated(cluster)}
    if not admits_lan:
        chains["routed"] = cluster.routed_rules(lan, default)
        # A program may also listen on these ports itself. UDP is for HTTP/3.
        chains["prerouting"] = (
            "type filter hook prerouting priority dstnat - 10; policy accept;",
            *trusted,
            f"meta l4proto {{ tcp, udp }} th dport {{ {web} }} fib daddr type local counter drop",
        )
    return format_chains(TABLE, chains)


def _translated(cluster: PortFilter) -> Iterator[str]:
    """Yield a chain for connections that now lead to a pod, or to a node's VPN address. Docker's lead elsewhere."""
    yield "type filter hook prerouting priority dstnat + 10; policy accept;"
    yield "ct state invalid,untracked accept"  # such as a reply that returns through a subnet's second router
    yield "ct status & dnat == 0 accept"
    yield f"meta mark & {KUBE_PROXY_MARK} != 0 jump restrict"  # a Service without a selector can lead anywhere
    for network in (*cluster.inbound.networks, *cluster.vpn_networks):
        yield f"{_family(network)} daddr {network} jump restrict"
    yield from (f'fib daddr oifname "{name}" accept' for name in _NOT_OF_PODS)
    for name in filter(None, (cluster.interface, *POD_INTERFACES)):  # a CNI plugin may have its own pod range
        yield f'fib daddr oifname "{name}" jump restrict'


def _family(network: str) -> str:
    return "ip6" if ":" in network else "ip"


def _port_set(ports: Iterable[object]) -> str:
    """Return the valid ports as the elements of an nftables set. They come from another machine."""
    return ", ".join(map(str, sorted({port for port in ports if type(port) is int and 0 < port < 65536})))


async def keep_ports_closed(host: JobHost, *, admits_lan: bool) -> None:
    """Keep the table loaded until cancelled. It stays while Kubernetes runs without the agent. Raises NetworkError."""
    record = host.state_directory / PRIVATE_PORTS
    cluster = PortFilter.of(await host.closed_ports())
    if not cluster.interface and not admits_lan:
        raise NetworkError("p2p.apps.private is on, but Kubernetes does not use the VPN. Remove the setting")
    while admits_lan and find_nft() is None and not public_addresses(lan_addresses()):  # noqa: ASYNC110
        await asyncio.sleep(CHECK_INTERVAL)  # a node in a LAN needs no nftables, and k3s may bring it
    kernel = KernelReconciler()
    boot = BootService(BOOT_SERVICE)
    try:
        async with kernel.running():
            while True:
                interval = check_interval(cluster)
                listed = _listed_ports(host)
                web_ports, node_ports = listed
                table = format_table(
                    cluster.interface,
                    web_ports or (),
                    open_ports=await finish_in_thread(_last_listed, node_ports, record),
                    cluster=with_interfaces(cluster),
                    lan=lan_addresses(),
                    default=default_interface(),
                    admits_lan=admits_lan,
                )
                kernel.want("apps", DesiredState(tables={TABLE: table}))
                await kernel.load_tables()
                if reason := kernel.table_failures.get(TABLE):
                    raise NetworkError(f"the applications' ports cannot be closed: {reason}. Install nftables")
                await boot.save(table, record)
                await _wait_for_other_ports(host, listed, interval)
    finally:
        if not host.is_needed:
            open_ports()


def _listed_ports(host: JobHost) -> list[Sequence[object] | None]:
    """Return the node ports that lead to 80 and 443, and those that stay open. None means that no master lists them."""
    lists = (responsible_master(host)[1].get("ports"), responsible_master(host, SERVICE_PORTS)[1].get("open"))
    return [each if isinstance(each, list | tuple) else None for each in lists]


def _last_listed(node_ports: Sequence[object] | None, record: Path) -> Sequence[object] | None:
    """Save a master's list, or else return the saved one. An agent that has just started knows no master yet."""
    saved = read_or_empty(record)
    if node_ports is not None:
        text = f"[{_port_set(node_ports)}]"
        if text != saved:
            with suppress(OSError):  # a full disk must not leave the ports open
                write_file(record, text.encode())
        return node_ports
    with suppress(ValueError):
        if isinstance(ports := json.loads(saved), list):
            return ports
    return None


async def _wait_for_other_ports(host: JobHost, listed: object, seconds: float) -> None:
    """Wait until the masters list other ports, or until it is time to read the LAN's addresses again."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await host.wait_until(lambda: _listed_ports(host) != listed)


def open_ports() -> list[str]:
    """Delete the table and its boot service, and return the steps done. Raises ServiceError."""
    done = []
    if remove_table(TABLE):
        done.append(f"removed the nftables table {TABLE}: the applications' ports are open")
    return done + BootService(BOOT_SERVICE).remove()
