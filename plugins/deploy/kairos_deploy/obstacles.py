"""Says why a Node or the cluster's DNS is not ready, and whether that is the user's own choice. No I/O.

A pod is explained by the same code as a workload in `kairos status`. That warning alone would not do, because its
absence does not show that a pod is ready.

Source: kubernetes.io, concepts/containers/images and concepts/architecture/cloud-controller; k3s-io/k3s,
pkg/nodeconfig/nodeconfig.go.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, auto
from itertools import pairwise

from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.pods import Pod, Trouble, read_pod, words_of
from kairos_sdk.kubernetes.readiness import explain_missing_pod, explain_pod, read_warning
from kairos_sdk.kubernetes.scheduling import may_run
from kairos_sdk.kubernetes.workloads import Use, read_workload

NAMESPACE = "kube-system"
LABEL = ("k8s-app", "kube-dns")
"""k3s, k0s and kubeadm all give this label to the pods of CoreDNS."""

_K3S_ARGUMENTS = "k3s.io/node-args"
_UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"

_PULL_ERRORS = ("ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
_SANDBOX_IMAGE = re.compile(r'failed to get sandbox image \\*"([^"\\]+)')
_RATE_LIMIT = re.compile(r"toomanyrequests|429 Too Many Requests")
_DENIED = re.compile(r"permission denied|operation not permitted|selinux", re.IGNORECASE)


class Cause(IntEnum):
    """What keeps a cluster from working. Of several pods, the one with the first cause says the most."""

    RATE_LIMIT = auto()
    IMAGE = auto()
    DENIED = auto()
    ERROR = auto()
    PROBE = auto()  # the pod runs, but is not ready
    STARTING = auto()  # Kubernetes reports no error, and may be pulling the image
    IMPORT = auto()  # a pull has failed, but k3s is still importing its images
    UNSCHEDULED = auto()
    ABSENT = auto()  # k3s has yet to create the Deployment
    CHOICE = auto()  # the pod waits for the user
    NODE = auto()
    NO_ANSWER = auto()


@dataclass(frozen=True, slots=True)
class Obstacle:
    """`reason` is in Kubernetes' words; for a CHOICE, it says when the pod can start. The other fields may be empty."""

    cause: Cause
    reason: str
    node: str = ""
    image: str = ""
    unix_created: float = 0.0
    is_test_pod: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """All Nodes, the Deployments in NAMESPACE, the pods with the LABEL, and the events of unready ones by their UID."""

    nodes: Sequence[Object]
    deployments: Sequence[Object]
    pods: Sequence[Object]
    events: Mapping[str, Sequence[Object]]


def find_dns_obstacle(view: ClusterView, *, lacks_pod_network: bool) -> Obstacle | None:
    """Return None if a DNS pod is ready, or if the cluster is meant to have none. Raises ValueError."""
    pods = [(item, pod) for item in view.pods if (pod := read_pod(item)).is_active]
    if any(pod.trouble is None for _, pod in pods):
        return None
    workloads = [read_workload("Deployment", each) for each in view.deployments]
    own = [each for each in workloads if LABEL in each.template.labels.items()]
    wanted = [each for each in own if each.replicas]
    servers = _k3s_servers(view.nodes)
    if not pods and not wanted:
        is_coming = not own and bool(servers) and not any(map(_disables_dns, servers))
        return Obstacle(Cause.ABSENT, "k3s has not created CoreDNS yet") if is_coming else None
    choice = _choice_of_network(servers, lacks_pod_network=lacks_pod_network)
    if pods and not any(pod.node for _, pod in pods):
        choice = choice or _choice_of_taints(pods[0][0], view.nodes)
    if choice:
        return Obstacle(Cause.CHOICE, choice)
    if not pods:
        trouble = explain_missing_pod(Use(workload=wanted[0]), ())
        return Obstacle(Cause.UNSCHEDULED, f"{wanted[0]}: {trouble.message}")
    unready = {each.node: each for each in map(find_node_obstacle, view.nodes) if each}
    obstacles = [unready.get(pod.node) or _explain(pod, view.events.get(pod.uid, ())) for _, pod in pods]
    return min(obstacles, key=lambda each: each.cause)


def find_node_obstacle(node: Object) -> Obstacle | None:
    """Return None if a Node is Ready."""
    conditions = node.get("status", {}).get("conditions") or ()
    ready: Object = next((each for each in conditions if each["type"] == "Ready"), {})
    if ready.get("status") == "True":
        return None
    name = node["metadata"]["name"]
    return Obstacle(Cause.NODE, f"node {name}: {words_of(ready) or 'it has no status yet'}", name)


def _k3s_servers(nodes: Sequence[Object]) -> list[list[str]]:
    """Return the arguments of each k3s server, with those of its config.yaml. Each flag is apart from its value."""
    recorded = [(node["metadata"].get("annotations") or {}).get(_K3S_ARGUMENTS) for node in nodes]
    return [arguments for arguments in map(json.loads, filter(None, recorded)) if "server" in arguments[:1]]


def _disables_dns(arguments: Sequence[str]) -> bool:
    return any(flag == "--disable" and "coredns" in value for flag, value in pairwise(arguments))


def _choice_of_network(servers: Sequence[Sequence[str]], *, lacks_pod_network: bool) -> str:
    if lacks_pod_network:
        return "your CNI plugin runs"
    if any("--disable-kube-proxy" in each for each in servers):
        return "your replacement for kube-proxy runs"
    return ""


def _choice_of_taints(pod: Object, nodes: Sequence[Object]) -> str:
    """Return what the pod waits for, if each Node is cordoned, or has a taint that does not go away by itself."""
    # k3s' own cloud controller removes that taint soon after a node has registered.
    servers = _k3s_servers(nodes)
    has_cloud_controller = any("--disable-cloud-controller" not in each for each in servers)
    passing = ("node.kubernetes.io/", _UNINITIALIZED) if has_cloud_controller else ("node.kubernetes.io/",)
    tolerations = {"tolerations": pod["spec"].get("tolerations")}
    keys: set[str] = set()
    for node in nodes:
        spec = node.get("spec", {})
        lasting = [each for each in spec.get("taints") or () if not each["key"].startswith(passing)]
        if may_run(tolerations, {"metadata": node["metadata"], "spec": {**spec, "taints": lasting}}):
            return ""
        keys.update(each["key"] for each in lasting)
    if _UNINITIALIZED in keys:
        return "your cloud controller manager has initialized a node"
    return "a node is neither tainted nor cordoned"


def explain_test_pod(pod: Pod, events: Sequence[Object]) -> Obstacle:
    """Return why a pod of `first_pods` has no sandbox."""
    return replace(_explain(pod, events), is_test_pod=True)


def _explain(pod: Pod, events: Sequence[Object]) -> Obstacle:
    trouble = _trouble_of(pod, events)
    sandbox = _SANDBOX_IMAGE.search(trouble.message)
    if not pod.node:
        cause = Cause.UNSCHEDULED
    elif not trouble.is_stuck:
        cause = Cause.PROBE if pod.phase == "Running" else Cause.STARTING
    elif sandbox or trouble.message.startswith(_PULL_ERRORS):
        cause = Cause.RATE_LIMIT if _RATE_LIMIT.search(trouble.message) else Cause.IMAGE
    else:
        cause = Cause.DENIED if _DENIED.search(trouble.message) else Cause.ERROR
    image = sandbox[1] if sandbox else ", ".join(pod.template.images)
    subject = f"pod {pod.name} on {pod.node}" if pod.node else f"pod {pod.name}"
    return Obstacle(cause, f"{subject}: {trouble.message}", pod.node, image, pod.unix_created)


def _trouble_of(pod: Pod, events: Sequence[Object]) -> Trouble:
    """While the kubelet pulls an image, the pod's status still has the error that came before."""
    pulls = [each for each in events if each.get("reason") == "Pulling"]
    failures = [each for each in events if each.get("reason") == "Failed"]
    if pulls:  # the kubelet pulls after it has created the sandbox, so the errors of that step are over
        pod = replace(pod, has_sandbox=True)
    trouble = explain_pod(pod, [warning for each in events if (warning := read_warning(each))])
    if not trouble.message.startswith(_PULL_ERRORS):
        return trouble
    if pulls and failures and max(map(_time_of, pulls)) > max(map(_time_of, failures)):
        return Trouble(words_of(max(pulls, key=_time_of)))
    # Between two attempts, the status of an older Kubernetes lacks the registry's answer.
    answers = [each for each in failures if str(each.get("message")).startswith("Failed to pull image")]
    if answers and trouble.message.startswith("ImagePullBackOff"):
        answer = max(answers, key=_time_of)
        return Trouble(words_of({**answer, "reason": "ImagePullBackOff"}), is_stuck=True)
    return trouble


def _time_of(event: Object) -> str:
    return str(event.get("lastTimestamp") or event.get("eventTime") or "")
