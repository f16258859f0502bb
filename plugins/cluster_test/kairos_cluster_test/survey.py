"""Finds the nodes of a cluster, their addresses, and the optional parts that the cluster has."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_cluster_test.report import Check
from kairos_core import ControlError
from kairos_sdk.engine.node_conditions import lacks_only_pod_network
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.overlay.entries import VPN_TOPIC

LanAddresses = Mapping[str, Sequence[str]]
"""The LAN addresses of each machine, by its VPN address."""

HTTP = 80

SYSTEM = "kube-system"
DNS = "k8s-app=kube-dns"
"""The label of the Service and the pods of the cluster's DNS."""

ADDON = "k3s.cattle.io/v1/Addon"
"""k3s has one for each of its manifests that is not disabled."""

_BUSYBOX = re.compile(
    r"docker\.io/(library/|rancher/(mirrored-)?library-)busybox:1\.(3[2-9]|[4-9]\d)[\w.-]{0,30}", re.ASCII
)
"""A public BusyBox with the options that the probes use. The archive of k3s' images has one, for its volumes."""

MAX_ADDRESSES = 8
"""Addresses on which one node tests the Ingress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A Kubernetes Node. If it `has_host_port`, one of its pods serves port 80 on all its `addresses`."""

    addresses: Sequence[str]
    is_ready: bool = True
    lacks_pod_network: bool = False
    is_tainted: bool = False
    has_host_port: bool = False
    busybox_images: Collection[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """`skipped` says why a check does not apply to the cluster."""

    nodes: Mapping[str, Node]
    skipped: Mapping[Check, str]
    ingress_class: str | None = None
    lan: LanAddresses = field(default_factory=dict)

    def choose_image(self, default: str) -> str:
        """Return the BusyBox that most Ready nodes have, so that they need no registry."""
        counts = Counter(image for node in self.nodes.values() if node.is_ready for image in node.busybox_images)
        return max(counts, key=lambda image: (counts[image], image == default, image), default=default)

    def ingress_addresses(self, published: Collection[str]) -> dict[str, list[str]]:
        """Return the addresses on which each node should reach an Ingress, given those in the Ingress' status."""
        of_nodes = {address for node in self.nodes.values() for address in node.addresses}
        if published and of_nodes.isdisjoint(published):  # a load balancer has addresses of its own
            return {name: sorted(published)[:MAX_ADDRESSES] for name in self.nodes}
        return {
            name: [each for each in node.addresses if node.has_host_port or each in published][:MAX_ADDRESSES]
            for name, node in self.nodes.items()
        }


def read_lan_addresses(agent: ApiClient) -> LanAddresses:
    """Ask the agent, because Kubernetes knows only the VPN address of a node. Raises KairosError."""
    try:
        entries = agent.get("ledger", VPN_TOPIC)
    except NotFoundError:
        return {}
    found = {}
    for machine in agent.status()["machines"]:
        match entries.get(machine["peer"]):
            case {"hosts": list(hosts)} if machine["address"]:  # host ports have no IPv6 unless the pods do
                found[machine["address"]] = [each for each in valid_addresses(hosts) if ":" not in each]
    return found


def valid_addresses(values: Iterable[object]) -> list[str]:
    """Return those values that are routable IP addresses. They come from other machines."""
    found = []
    for value in values:
        with suppress(ValueError):
            address = ip_address(str(value))
            if not (address.is_link_local or address.is_loopback or "%" in str(address)):
                found.append(str(address))
    return found


async def survey_cluster(client: KubernetesClient, lan: LanAddresses) -> Survey:
    """Read what there is to test. Raises KairosError."""
    serving = {pod["spec"].get("nodeName") async for pod in client.scan("Pod") if _has_host_port(pod)}
    nodes = {each["metadata"]["name"]: _read_node(each, lan, serving) async for each in client.scan("Node")}
    if not nodes:
        raise ControlError("the cluster has no nodes yet. See: kairos status")
    skipped = {}
    if not await _should_have_dns(client):
        skipped[Check.DNS] = "the cluster has no DNS Service"
    if reason := await _why_no_claim(client):
        skipped[Check.STORAGE] = reason
    tested = await choose_ingress_class(client)
    if not tested and not await _should_serve_ingresses(client):
        skipped[Check.INGRESS] = "the cluster has no IngressClass"
    ingress_class = tested["metadata"]["name"] if tested else None
    return Survey(nodes=dict(sorted(nodes.items())), skipped=skipped, ingress_class=ingress_class, lan=lan)


async def choose_ingress_class(client: KubernetesClient) -> Object | None:
    """Return the default IngressClass, or else the first. Raises EngineError."""
    return max(await client.list("networking.k8s.io/v1/IngressClass"), key=_is_default, default=None)


async def _should_serve_ingresses(client: KubernetesClient) -> bool:
    """Traefik also serves an Ingress without a class. An Ingress keeps its addresses when its controller is gone."""
    if await client.get("Service", SYSTEM, "traefik"):
        return True
    ingresses = await client.list("networking.k8s.io/v1/Ingress")
    return any(each.get("status", {}).get("loadBalancer", {}).get("ingress") for each in ingresses)


async def _should_have_dns(client: KubernetesClient) -> bool:
    return bool(
        await client.list("Service", DNS, namespace=SYSTEM)
        or await client.list("Pod", DNS, namespace=SYSTEM)
        or await client.get(ADDON, SYSTEM, "coredns")
    )


def _read_node(item: Object, lan: LanAddresses, serving: Collection[str]) -> Node:
    status = item.get("status", {})
    own = valid_addresses(each["address"] for each in status.get("addresses", ()) if each["type"] == "InternalIP")
    images = {name for each in status.get("images") or () for name in each.get("names") or ()}
    return Node(
        addresses=list(dict.fromkeys((own[0], *lan.get(own[0], ())))) if own else (),
        is_ready=any((each["type"], each["status"]) == ("Ready", "True") for each in status.get("conditions", ())),
        lacks_pod_network=lacks_only_pod_network(item),
        is_tainted=bool(item.get("spec", {}).get("taints")),
        has_host_port=item["metadata"]["name"] in serving,
        busybox_images=frozenset(filter(_BUSYBOX.fullmatch, images)),
    )


def _has_host_port(pod: Object) -> bool:
    if pod.get("status", {}).get("phase") in ("Succeeded", "Failed"):
        return False
    ports = (port for container in pod["spec"].get("containers", ()) for port in container.get("ports", ()))
    return any(port.get("hostPort") == HTTP and not port.get("hostIP") for port in ports)


def _is_default(item: Object) -> bool:
    annotations = item["metadata"].get("annotations", {})
    return any(key.endswith("kubernetes.io/is-default-class") and value == "true" for key, value in annotations.items())


async def default_storage_classes(client: KubernetesClient) -> list[Object]:
    """Return the StorageClasses that are marked as the default. Raises EngineError."""
    return list(filter(_is_default, await client.list("storage.k8s.io/v1/StorageClass")))


async def _why_no_claim(client: KubernetesClient) -> str:
    defaults = await default_storage_classes(client)
    if all(each["provisioner"] == "kubernetes.io/no-provisioner" for each in defaults):
        return "the cluster has no default StorageClass that creates volumes"
    names = {each["metadata"]["name"] for each in defaults}
    for volume in await client.list("PersistentVolume"):
        if volume["spec"].get("storageClassName") in names and not volume["spec"].get("claimRef"):
            return f"a new claim could take your unbound PersistentVolume {volume['metadata']['name']}"
    return ""
