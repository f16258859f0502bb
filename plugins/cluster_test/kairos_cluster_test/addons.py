"""Finds the add-ons that a cluster should have, and that do not run yet. A test must not skip their checks.

Source: k3s-io/k3s, pkg/deploy/controller.go and pkg/cloudprovider/servicelb.go; k3s-io/helm-controller,
pkg/controllers/chart/chart.go.
"""

from __future__ import annotations

from collections.abc import Sequence

from kairos_cluster_test.report import Check, Failure
from kairos_cluster_test.survey import ADDON, DNS, SYSTEM, choose_ingress_class, default_storage_classes
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.pods import Pod, read_pod
from kairos_sdk.kubernetes.readiness import explain_pod, read_warning

_TRAEFIK = "app.kubernetes.io/name=traefik"
_TRAEFIK_CONTROLLER = "traefik.io/ingress-controller"
_LOAD_BALANCER = "svccontroller.k3s.cattle.io/svcname=traefik"
_JOB_OF_CHART = "helmcharts.helm.cattle.io/chart"
_CHARTS = ("traefik-crd", "traefik")
"""The job of the second fails until that of the first is done."""

_IF_SLOW = "If the cluster is only slow, raise --timeout. Otherwise see"


async def find_missing_addons(client: KubernetesClient) -> list[Failure]:
    """Return a failure for each check whose subject is not ready. Raises EngineError."""
    found = [await _find_dns(client), await _find_ingress(client), await _find_storage(client)]
    return [each for each in found if each]


async def _find_dns(client: KubernetesClient) -> Failure | None:
    if pods := await _active_pods(client, DNS, SYSTEM):
        return await _unready(client, Check.DNS, "the cluster's DNS is not ready", pods)
    return await _unapplied(client, Check.DNS, "coredns")


async def _find_storage(client: KubernetesClient) -> Failure | None:
    return None if await default_storage_classes(client) else await _unapplied(client, Check.STORAGE, "local-storage")


async def _find_ingress(client: KubernetesClient) -> Failure | None:
    tested = await choose_ingress_class(client)
    if tested and tested.get("spec", {}).get("controller") != _TRAEFIK_CONTROLLER:
        return None
    chart = await client.get("helm.cattle.io/v1/HelmChart", SYSTEM, "traefik")
    if chart is None or "deletionTimestamp" in chart["metadata"]:
        return None if tested else await _unapplied(client, Check.INGRESS, "traefik")
    if not (pods := await _active_pods(client, _TRAEFIK)):
        return await _explain_installation(client)
    if failure := await _unready(client, Check.INGRESS, "Traefik is not ready", pods):
        return failure
    pods = await _active_pods(client, _LOAD_BALANCER)
    return await _unready(client, Check.INGRESS, "Traefik's load balancer is not ready", pods)


async def _explain_installation(client: KubernetesClient) -> Failure:
    problem = "k3s has not installed Traefik"
    for chart in _CHARTS:
        pods = [read_pod(each) for each in await client.list("Pod", f"{_JOB_OF_CHART}={chart}", namespace=SYSTEM)]
        last = max(pods, key=lambda pod: pod.unix_created, default=None)
        if last and last.phase != "Succeeded":
            return await _describe(client, Check.INGRESS, problem, last)
    remedy = f"{_IF_SLOW}: kubectl -n {SYSTEM} describe helmchart/traefik deployment/traefik"
    return Failure(Check.INGRESS, (), "k3s should run Traefik, but it has no pod", remedy)


async def _unapplied(client: KubernetesClient, check: Check, name: str) -> Failure | None:
    """k3s gives an Addon its checksum when it has applied the manifest. What is missing after that was deleted."""
    addon = await client.get(ADDON, SYSTEM, name)
    if addon is None or addon.get("spec", {}).get("checksum"):
        return None
    remedy = f"{_IF_SLOW}: kubectl -n {SYSTEM} describe addon {name}"
    return Failure(check, (), f"k3s has not applied its manifest {name}.yaml", remedy)


async def _active_pods(client: KubernetesClient, selector: str, namespace: str = "") -> list[Pod]:
    pods = map(read_pod, await client.list("Pod", selector, namespace=namespace))
    return [pod for pod in pods if pod.is_active]


async def _unready(client: KubernetesClient, check: Check, problem: str, pods: Sequence[Pod]) -> Failure | None:
    """One ready pod is enough. The checks then show on which nodes it can be reached."""
    if pods and all(pod.trouble for pod in pods):
        return await _describe(client, check, problem, pods[0])
    return None


async def _describe(client: KubernetesClient, check: Check, problem: str, pod: Pod) -> Failure:
    events = await client.list("Event", namespace=pod.namespace, fields=f"involvedObject.uid={pod.uid}")
    warnings = [warning for each in events if (warning := read_warning(each))]
    reason = explain_pod(pod, warnings).message if pod.trouble else "it is still running"
    kubectl = f"kubectl -n {pod.namespace}"
    remedy = f"{_IF_SLOW}: {kubectl} describe pod {pod.name}; {kubectl} logs {pod.name}"
    return Failure(check, (), f"{problem}: the pod {pod.name}: {reason}", remedy)
