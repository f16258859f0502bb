"""Finds the applications that serve the internet by the default of Kairos 0.8.0, which an upgrade ends."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address
from pathlib import Path

from kairos_app.api.client import ApiClient
from kairos_app.cli.upgrade_checks.upgraded_node import Interruption, UpgradedNode, some_of
from kairos_apps.ingresses import KIND
from kairos_apps.listing import PRIVATE_PORTS, TOPIC, WEB_PORTS
from kairos_core.config import Config
from kairos_core.errors import ControlError, EngineError
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.interfaces import Engine
from kairos_sdk.firewall.internet import is_public_address, is_public_domain, public_addresses
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.nftables import find_nft
from kairos_sdk.kubernetes.client import KubernetesClient, Object

_TRAEFIK_HOST = re.compile(r"Host\(`([^`]+)`")

_CONNECTIONS = Path("/proc/net/nf_conntrack")
"""The connections of the last minutes, with their translations. A kernel without NF_CONNTRACK_PROCFS lacks the file."""

_ANSWERED = re.compile(r"src=(\S+) dst=\S+ sport=\d+ dport=(\d+) .*?src=(\S+) .*\[ASSURED\]")

_NODE_PORTS = range(30000, 32768)


def public_applications(node: UpgradedNode) -> Iterator[Interruption]:
    """Yield an interruption if applications seem to serve the internet, and no setting says whether they may."""
    if not (_has_default_applications(node.config) and _has_default_applications(node.current)):
        return
    if (node.state / PRIVATE_PORTS).exists() or find_nft() is None:
        return
    is_public = any(":" not in each for each in public_addresses(lan_addresses()))  # homes have public IPv6 too
    names = [*_reported_by_agent(node.api, is_public=is_public)]
    names += asyncio.run(_found_in_kubernetes(node.engine, is_public=is_public))
    if not is_public:
        names += forwarded_ports(read_or_empty(_CONNECTIONS), node.port_filter().networks)
    if names:
        yield Interruption(f"close {some_of(names)} to the internet", "p2p.apps.private", False)


def _has_default_applications(config: Config) -> bool:
    return getattr(config.settings.get("p2p.apps"), "private", False) is None


def _reported_by_agent(api: str, *, is_public: bool) -> Iterator[str]:
    """Yield the public domains, which a router may forward to any node, and the Services at a public address."""
    client = ApiClient(api, {})
    try:
        reports = json.loads(client.text(TOPIC, query={"details": "1"}))
        findings = client.get("doctor")
        machines = client.status()["machines"]
    except ControlError:
        reports = []
        findings = []
        machines = []
    yield from (each["host"] for each in reports if is_public_domain(each["host"]))
    yield from (f"the Service {each['subject']}" for each in findings if each["code"] == "service-public")
    masters = (each for each in machines if str(each["role"]).startswith("master"))
    if is_public and not any(each["alive"] and each["engine"] == "ready" for each in masters):
        yield "all applications (no master lists them now)"


async def _found_in_kubernetes(engine: Engine, *, is_public: bool) -> list[str]:
    """On a master, return the applications that an agent does not report."""
    kubeconfig = (await engine.status()).kubeconfig
    if kubeconfig is None:
        return []
    client = KubernetesClient(kubeconfig.get_secret_value(), "kairos")
    names: list[str] = []
    with suppress(EngineError):  # only Traefik has this kind
        names += _hosts_of_traefik(await client.list("traefik.io/v1alpha1/IngressRoute"))
    if is_public:
        with suppress(EngineError):  # the agent reports a master that is not ready
            names += _ingresses_for_any_host(await client.list(KIND))
            names += _host_ports(await client.list("Pod", "!svccontroller.k3s.cattle.io/svcname"))
    return names


def forwarded_ports(connections: str, pods: Sequence[IPv4Network | IPv6Network]) -> Iterator[str]:
    """Yield the ports at which pods have answered the internet. Behind NAT, someone has forwarded those on purpose.

    A node port usually belongs to a NodePort Service, which stays open.
    """
    for client, port, server in _ANSWERED.findall(connections):
        is_pod = any(ip_address(server) in network for network in pods)
        if is_pod and is_public_address(client) and int(port) not in _NODE_PORTS:
            yield f"port {port}"


def _hosts_of_traefik(ingress_routes: Iterable[Object]) -> Iterator[str]:
    for item in ingress_routes:
        for route in item["spec"].get("routes", ()):
            yield from filter(is_public_domain, _TRAEFIK_HOST.findall(route.get("match", "")))


def _ingresses_for_any_host(ingresses: Iterable[Object]) -> Iterator[str]:
    for item in ingresses:
        if not all(rule.get("host") for rule in item["spec"].get("rules") or [{}]):
            yield f"the Ingress {item['metadata']['namespace']}/{item['metadata']['name']}"


def _host_ports(pods: Iterable[Object]) -> Iterator[str]:
    """The web ports belong to an ingress controller, whose hosts decide. No rule affects the host's network."""
    for pod in (each["spec"] for each in pods if not each["spec"].get("hostNetwork")):
        ports = (port.get("hostPort") for container in pod["containers"] for port in container.get("ports", ()))
        yield from (f"the host port {port}" for port in ports if port and port not in WEB_PORTS)
