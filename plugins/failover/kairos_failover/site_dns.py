"""Decides how each site gets its DNS answers from its own pod of CoreDNS. No I/O.

With `trafficDistribution`, kube-proxy uses the ready pods in its Node's zone, and all pods if that zone has none. It
ignores the field while a ready pod is on a Node without a zone.

k3s and k0s patch only the fields of their own manifests, so the field stays. An upgrade by kubeadm replaces the
Service, which removes both the field and Kairos' annotation.

Source: kubernetes.io, reference/networking/virtual-ips; k0s, pkg/applier/stack.go; k3s, pkg/deploy/controller.go.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping

from kairos_core import Finding, Severity
from kairos_core.model import Command, Remedy
from kairos_core.version import version_numbers
from kairos_failover import spreading
from kairos_failover.connection import NAMESPACE
from kairos_failover.placement import Layout
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.ownership import managers_of
from kairos_sdk.text import clean

SERVICE = "kube-dns"
ZONE = "topology.kubernetes.io/zone"
FIELD = "trafficDistribution"

SAME_ZONE = "PreferClose"
"""Its newer name, PreferSameZone, needs Kubernetes 1.34."""

RECORD = "kairos.io/traffic-distribution"
"""The annotation of a Service whose field Kairos has set. If only the annotation is left, somebody has undone that."""

_FIRST_VERSION = (1, 31)
_TOPOLOGY_ANNOTATIONS = ("service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints")


def sites_of(nodes: Mapping[str, Object]) -> dict[str, str]:
    """Return the zone of each Node that has one, or nothing unless there are several zones."""
    zones = {name: zone for name, node in nodes.items() if (zone := (node["metadata"]["labels"] or {}).get(ZONE))}
    return zones if len(set(zones.values())) > 1 else {}


def is_supported(nodes: Mapping[str, Object]) -> bool:
    """Return True if the API server knows the field; an older one drops it. No kubelet is newer than the server."""
    versions = (node["status"]["nodeInfo"]["kubeletVersion"] for node in nodes.values())
    return any(version_numbers(each) >= _FIRST_VERSION for each in versions)


def prefers_own_site(service: Object) -> bool:
    """Return True if a Service has the field, whoever has set it. Each of its values prefers the client's zone."""
    return bool(service["spec"].get(FIELD))


def has_other_routing(service: Object) -> bool:
    """Return True if a user has chosen a Service's pods in a way that takes precedence over the field."""
    is_node_local = service["spec"].get("internalTrafficPolicy") == "Local"
    return is_node_local or any(each in _annotations(service) for each in _TOPOLOGY_ANNOTATIONS)


def service_patch(service: Object, *, is_wanted: bool) -> Object | None:
    """Return the merge patch that sets the field or takes it back, or None if Kairos must leave the Service alone."""
    is_recorded = RECORD in _annotations(service)
    if is_wanted and not (is_recorded or prefers_own_site(service) or has_other_routing(service)):
        return _patch(SAME_ZONE)
    is_ours = is_recorded and service["spec"].get(FIELD) == SAME_ZONE and not managers_of(service, "spec", FIELD)
    return _patch(None) if is_ours and not is_wanted else None


def _patch(value: str | None) -> Object:
    return {"metadata": {"annotations": {RECORD: value}}, "spec": {FIELD: value}}


def _annotations(service: Object) -> Object:
    return service["metadata"].get("annotations") or {}


def is_master_needed(master: str, deployment: Object, sites: Mapping[str, str]) -> bool:
    """Return True if the only master is alone at its site, and each site can have a pod.

    A pod on the master then serves no other node, so the master's loss does no harm.
    """
    sizes = Counter(sites.values())
    has_enough = spreading.is_count_ours(deployment) or spreading.replicas_of(deployment) >= len(sizes)
    return master in sites and sizes[sites[master]] == 1 and has_enough


def examine_pods(layout: Layout) -> Finding | None:
    """Return why the places of CoreDNS' pods make a site depend on another one, if they do."""
    if not layout.sites or not spreading.is_settled(layout.deployment):
        return None
    if unnamed := sorted(pod.node for pod in layout.pods if pod.node not in layout.sites):
        return _note(f"CoreDNS runs on {clean(unnamed[0])}, which has no site", "set p2p.site on every machine")
    if not layout.sites_without_pod:
        return None
    reason = f"no pod of CoreDNS is at {clean(', '.join(sorted(layout.sites_without_pod)))}"
    if spreading.replicas_of(layout.deployment) < layout.site_count:
        scale = f"kubectl -n {NAMESPACE} scale deployment {layout.name} --replicas={layout.site_count}"
        return _note(reason, Remedy("run one for each site: ", Command(scale)))
    return _note(reason, f"if that lasts, give its Deployment a topology spread constraint for {ZONE}")


def missing_field(reason: str) -> Finding:
    """Return the note for a Service that Kairos no longer tries to change."""
    patch = json.dumps({"spec": {FIELD: SAME_ZONE}})
    remedy = Remedy(
        f"add '{FIELD}: {SAME_ZONE}' to the spec in your manifest of that Service, or run: ",
        Command(f"kubectl -n {NAMESPACE} patch service {SERVICE} -p '{patch}'"),
    )
    return _note(f"the Service {NAMESPACE}/{SERVICE} has no {FIELD}: {reason}", remedy)


def _note(reason: str, remedy: str) -> Finding:
    message = f"DNS requests of pods can fail while a site is cut off, because {reason}"
    return Finding("site DNS", Severity.NOTE, message, remedy, code="dns-crosses-sites")


UNSUPPORTED = _note("this Kubernetes cannot keep them within a site", "upgrade Kubernetes to 1.31 or later")
