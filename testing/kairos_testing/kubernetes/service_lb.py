"""A fake of k3s' ServiceLB, so that upstream Kubernetes serves LoadBalancer Services as k3s does.

Each Service gets a DaemonSet in kube-system. Its pods have the Service's ports as host ports, on every address of
their node, and forward them to the Service. The Service's status lists the nodes whose pod is ready.

Unlike k3s, the fake knows only IPv4, runs one container for all ports, and ignores the labels that select nodes.
Source: k3s-io/k3s, pkg/cloudprovider/servicelb.go; k3s-io/klipper-lb, entry.

Use it as `async with service_lb(kubectl)`. Call `install_traefik` inside that block, so that Traefik's Service is
served in the same way. To test the loss of a node, use `k3s_addons` instead.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, NoReturn

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import Kubectl, is_ready
from kairos_testing.lab import LabError

logger = logging.getLogger(__name__)

Object = dict[str, Any]

INTERVAL = 2.0
"""Seconds between two looks at the cluster. Each takes about 0.2 s of CPU time."""

_NAMESPACE = "kube-system"
_ACCOUNT = "svclb"
_NAME_LABEL = "svccontroller.k3s.cattle.io/svcname"
_NAMESPACE_LABEL = "svccontroller.k3s.cattle.io/svcnamespace"

_DIGEST = "kairos-testing/digest"
"""The annotation that tells whether a DaemonSet is up to date. The API server adds defaults to the spec itself."""

_LONGEST_NAME = 48
"""Characters of a Service's name that fit into a label of 63, together with the prefix and the UID."""

_FORWARD = """
echo 1 >/proc/sys/net/ipv4/ip_forward
nft "table ip forward_ports {{
    chain prerouting {{ type nat hook prerouting priority dstnat; {rules} }}
    chain postrouting {{ type nat hook postrouting priority srcnat; ip daddr {target} masquerade; }}
}}"
trap exit TERM
sleep 2147483647 & wait
"""


@asynccontextmanager
async def service_lb(kubectl: Kubectl, *, interval: float = INTERVAL, cleans_up: bool = True) -> AsyncIterator[None]:
    """Serve every LoadBalancer Service without a class while the context is open. Raises LabError.

    Kairos leaves the Services alone meanwhile. Errors of the API server are logged, and the step is repeated.
    With `cleans_up`, the DaemonSets are deleted at the end, unless the block has raised an exception.
    """
    await kubectl.apply(*_account())
    controller = asyncio.create_task(_run(kubectl, interval))
    try:
        yield
    finally:
        controller.cancel()
        await asyncio.wait([controller])
        if not controller.cancelled():
            controller.result()
    if cleans_up:
        await kubectl.run("delete", "daemonsets", f"--namespace={_NAMESPACE}", f"--selector={_NAME_LABEL}")
        await kubectl.run("delete", f"--namespace={_NAMESPACE}", "clusterrolebinding,serviceaccount", _ACCOUNT)


async def has_service_lb(kubectl: Kubectl) -> bool:
    """Return True if `service_lb` serves this cluster. Raises LabError."""
    return bool(await kubectl.run("get", "clusterrolebinding", _ACCOUNT, "--ignore-not-found", "--output=name"))


def forwarding_pod(service: Object) -> Object:
    """Return the spec of a pod that forwards a Service's ports from its node to the Service."""
    ports = [
        {"hostPort": each["port"], "containerPort": each["port"], "protocol": each["protocol"]}
        for each in service["spec"]["ports"]
    ]
    container = {
        "name": "forward",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["sh", "-ec", _forwarding_script(service)],
        "env": [{"name": "HOST_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.hostIP"}}}],
        "ports": ports,
        "securityContext": {"privileged": True},  # k3s lets pods set ip_forward, but an upstream kubelet does not
    }
    return {
        "containers": [container],
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 1,
        "tolerations": [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}],
    }


def daemon_set(service: Object) -> Object:
    """Return the DaemonSet of a Service, with the name and labels that k3s would give it."""
    owner = service["metadata"]
    name = f"svclb-{owner['name'][:_LONGEST_NAME].rstrip('-')}-{owner['uid'][:8]}"
    labels = _labels(service)
    pod = {**forwarding_pod(service), "serviceAccountName": _ACCOUNT, "priorityClassName": "system-node-critical"}
    template = {"metadata": {"labels": {"app": name, **labels}}, "spec": pod}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": template}
    digest = hashlib.sha256(json.dumps(spec).encode()).hexdigest()
    metadata = {"name": name, "namespace": _NAMESPACE, "labels": labels, "annotations": {_DIGEST: digest}}
    return {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "spec": spec}


def addresses_of(service: Object, objects: Sequence[Object]) -> list[str]:
    """Return the addresses for a Service's status, given the cluster's pods, nodes and EndpointSlices."""
    pods = [pod for pod in _in_system(objects, "Pod") if _has_labels(pod, _labels(service))]
    names = {pod["spec"]["nodeName"] for pod in pods if is_ready(pod)}
    if _is_local(service):
        names &= _nodes_with_endpoints(service, objects)
    nodes = [node for node in _of_kind(objects, "Node") if node["metadata"]["name"] in names]
    addresses = [each for node in nodes for each in node["status"]["addresses"]]
    for kind in ("ExternalIP", "InternalIP"):
        if found := {each["address"] for each in addresses if each["type"] == kind and ":" not in each["address"]}:
            return sorted(found)
    return []


async def _run(kubectl: Kubectl, interval: float) -> NoReturn:
    while True:
        try:
            await _reconcile(kubectl)
        except LabError as error:
            logger.warning("ServiceLB tries again: %s", error)
        await asyncio.sleep(interval)


async def _reconcile(kubectl: Kubectl) -> None:
    objects = (await kubectl.get("services,daemonsets,pods,nodes,endpointslices", "--all-namespaces"))["items"]
    services = [each for each in _of_kind(objects, "Service") if _is_served(each)]
    wanted = {each["metadata"]["name"]: each for each in map(daemon_set, services)}
    digests = {
        each["metadata"]["name"]: each["metadata"]["annotations"][_DIGEST]
        for each in _in_system(objects, "DaemonSet")
        if _DIGEST in each["metadata"].get("annotations", {})
    }
    if unused := digests.keys() - wanted.keys():
        await kubectl.run("delete", "daemonsets", f"--namespace={_NAMESPACE}", "--wait=false", *unused)
    for service in services:
        await _write_status(kubectl, service, addresses_of(service, objects))
    # This comes last, so that a DaemonSet that the API server refuses holds up no other Service.
    changed = [each for name, each in wanted.items() if digests.get(name) != each["metadata"]["annotations"][_DIGEST]]
    if changed:
        await kubectl.apply(*changed)


async def _write_status(kubectl: Kubectl, service: Object, addresses: list[str]) -> None:
    if addresses == [each.get("ip") for each in service["status"]["loadBalancer"].get("ingress", ())]:
        return
    metadata = service["metadata"]
    patch = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": each} for each in addresses]}}})
    options = (f"--namespace={metadata['namespace']}", "--subresource=status", "--type=merge", f"--patch={patch}")
    await kubectl.run("patch", "service", metadata["name"], *options)


def _account() -> list[Object]:
    """Return the pods' account, and a binding that grants nothing.

    Kairos recognizes k3s by its missing kube-proxy ConfigMap. Here the binding tells it that another program assigns
    addresses, even while that program has no pod.
    """
    metadata = {"name": _ACCOUNT, "namespace": _NAMESPACE}
    binding = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": _ACCOUNT},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": _ACCOUNT},
        "subjects": [{"kind": "ServiceAccount", **metadata}],
    }
    return [{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata}, binding]


def _forwarding_script(service: Object) -> str:
    spec = service["spec"]
    target = spec["clusterIP"]
    port_field = "port"
    if _is_local(service):  # only the node port keeps a connection on its node
        target = "$HOST_IP"
        port_field = "nodePort"
    sources = ", ".join(spec.get("loadBalancerSourceRanges") or ["0.0.0.0/0"])
    rules = [
        f"ip saddr {{ {sources} }} {each['protocol'].lower()} dport {each['port']} dnat to {target}:{each[port_field]};"
        for each in spec["ports"]
    ]
    return _FORWARD.format(rules=" ".join(rules), target=target)


def _nodes_with_endpoints(service: Object, objects: Sequence[Object]) -> set[str]:
    metadata = service["metadata"]
    label = {"kubernetes.io/service-name": metadata["name"]}
    names = set()
    for item in _of_kind(objects, "EndpointSlice"):
        if item["metadata"]["namespace"] == metadata["namespace"] and _has_labels(item, label):
            names |= {each.get("nodeName", "") for each in item["endpoints"] or () if each["conditions"].get("ready")}
    return names


def _is_served(service: Object) -> bool:
    return service["spec"]["type"] == "LoadBalancer" and "loadBalancerClass" not in service["spec"]


def _is_local(service: Object) -> bool:
    return bool(service["spec"].get("externalTrafficPolicy") == "Local")


def _labels(service: Object) -> dict[str, str]:
    return {_NAME_LABEL: service["metadata"]["name"], _NAMESPACE_LABEL: service["metadata"]["namespace"]}


def _has_labels(item: Object, labels: dict[str, str]) -> bool:
    return bool(labels.items() <= item["metadata"].get("labels", {}).items())


def _of_kind(objects: Sequence[Object], kind: str) -> list[Object]:
    return [each for each in objects if each["kind"] == kind]


def _in_system(objects: Sequence[Object], kind: str) -> list[Object]:
    return [each for each in _of_kind(objects, kind) if each["metadata"]["namespace"] == _NAMESPACE]
