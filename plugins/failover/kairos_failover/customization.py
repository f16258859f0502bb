"""Finds the choices of a user that limit how Kairos may change CoreDNS and Traefik. These functions raise EngineError.

Nothing watches Traefik's chart, because Helm changes the Deployment after it.
"""

from __future__ import annotations

from kairos_failover import placement, spreading
from kairos_failover.connection import NAMESPACE
from kairos_failover.spreading import INGRESS
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.text import clean

_CHART = "helm.cattle.io/v1/HelmChart"
_CHART_CONFIG = "helm.cattle.io/v1/HelmChartConfig"


async def objection_to_changes(api: KubernetesClient, name: str) -> str:
    """Return why a Deployment is entirely the user's, or ""."""
    if name == INGRESS and await api.get(_CHART, NAMESPACE, name) is None:
        return "it is not the Traefik that k3s includes"
    return ""


async def objection_to_scaling(api: KubernetesClient, name: str) -> str:
    """Return who else sets a Deployment's count, or "". The managed fields show neither of these."""
    if name == INGRESS:
        chart = await api.get(_CHART, NAMESPACE, name)
        config = await api.get(_CHART_CONFIG, NAMESPACE, name)
        if not spreading.is_as_packaged(chart, config):
            return "its Helm values set the replicas"
    for each in await api.list("autoscaling/v1/HorizontalPodAutoscaler", namespace=NAMESPACE):
        target = each["spec"]["scaleTargetRef"]
        if (target["kind"], target["name"]) == ("Deployment", name):
            return f"the HorizontalPodAutoscaler {clean(each['metadata']['name'])} sets its replicas"
    return ""


async def may_leave_master(api: KubernetesClient, deployment: Object) -> bool:
    """Return False if a user may depend on the nodes that a Deployment's pods are on."""
    if placement.has_other_preference(deployment):
        return False
    if deployment["metadata"]["name"] != INGRESS:
        return True
    # With this policy, only the nodes with a pod answer, and a router may forward its ports to the master.
    service = await api.get("Service", NAMESPACE, INGRESS)
    return service is None or service["spec"].get("externalTrafficPolicy") != "Local"
