"""Decides how CoreDNS and Traefik stay off the only master. No I/O.

Without an API server, nothing takes the pods of a dead master out of their Services, so they keep getting their share
of the requests. The loss of a worker does no such harm, because the master repairs it.

The pods only prefer workers. A requirement would leave the cluster without DNS when no worker can run them.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from kairos_failover import spreading
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.ownership import tool_of_field
from kairos_sdk.kubernetes.pods import Pod

PREFERS_WORKERS = "kairos.io/prefers-workers"
"""The annotation of a Deployment to which Kairos has added the preference. A user may have written the same one."""

MASTER_LABEL = "node-role.kubernetes.io/control-plane"

_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_IS_WORKER = {"key": MASTER_LABEL, "operator": "DoesNotExist"}
_PREFERENCE = {"weight": 100, "preference": {"matchExpressions": [_IS_WORKER]}}


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """A Deployment, its active pods, and the `places` that can take one now. They should avoid `master`, if set."""

    deployment: Object
    pods: list[Pod]
    places: set[str]
    cordoned: set[str]
    master: str
    sites: dict[str, str] = field(default_factory=dict)
    """The site of each node, if each site should have a pod."""

    @property
    def name(self) -> str:
        return str(self.deployment["metadata"]["name"])

    @property
    def good_places(self) -> set[str]:
        return self.places - {self.master}

    @property
    def pod_on_master(self) -> Pod | None:
        return next((pod for pod in self.pods if self.master and pod.node == self.master), None)

    @property
    def room(self) -> int:
        """The number of nodes to spread over. A pod on the master counts, since it can only go once there are two."""
        return len(self.good_places) + bool(self.pod_on_master)

    @property
    def fits_workers(self) -> bool:
        """True if each pod can have its own worker. Otherwise CoreDNS' own rules put one on the master."""
        return len(self.good_places) >= spreading.replicas_of(self.deployment)

    @property
    def open_sites(self) -> set[str]:
        """The sites that can take a pod now."""
        return {self.sites[node] for node in self.good_places if node in self.sites}

    @property
    def sites_without_pod(self) -> set[str]:
        return self.open_sites - {self.sites.get(pod.node) for pod in self.pods}

    @property
    def site_count(self) -> int:
        """The number of pods that the sites need. A site adds one once it is open, and keeps it during an outage."""
        present = min(spreading.replicas_of(self.deployment), len(set(self.sites.values())))
        return max(present, len(self.open_sites))


def _preferences(deployment: Object) -> list[Object]:
    affinity = deployment["spec"]["template"]["spec"].get("affinity") or {}
    return list((affinity.get("nodeAffinity") or {}).get(_PREFERRED) or ())


def prefers_workers(deployment: Object) -> bool:
    """Return True if a Deployment has the preference for workers, whoever has added it."""
    return _PREFERENCE in _preferences(deployment)


def is_preference_ours(deployment: Object) -> bool:
    """Return True if Kairos has added the preference for workers, and no tool has adopted it since."""
    if tool_of_field(deployment, "spec", "template", "spec", "affinity", "nodeAffinity", _PREFERRED):
        return False
    return prefers_workers(deployment) and PREFERS_WORKERS in (deployment["metadata"].get("annotations") or {})


def has_other_preference(deployment: Object) -> bool:
    """Return True if a user has said which nodes a Deployment's pods prefer."""
    return any(each != _PREFERENCE for each in _preferences(deployment))


def preference_patch(deployment: Object, *, is_wanted: bool) -> Object:
    """Return the merge patch that adds or removes the preference. Kubernetes then replaces the pods one by one."""
    terms = [each for each in _preferences(deployment) if each != _PREFERENCE]
    if is_wanted:
        terms.append(_PREFERENCE)
    pod = {"affinity": {"nodeAffinity": {_PREFERRED: terms or None}}}
    annotations = {PREFERS_WORKERS: "true" if is_wanted else None}
    return {"metadata": {"annotations": annotations}, "spec": {"template": {"spec": pod}}}


def needs_other_preference(layout: Layout) -> bool:
    """Return True if the preference for workers should be added or removed now."""
    deployment = layout.deployment
    if not spreading.is_settled(deployment):
        return False
    if not layout.master:
        return is_preference_ours(deployment)
    # CoreDNS stops an old pod before its new one is ready, so there must be a second one.
    return len(layout.pods) > 1 and layout.fits_workers and not prefers_workers(deployment)


def has_surplus_pod(layout: Layout) -> bool:
    """Return True if the only worker has one of Kairos' two pods, and the master the other. A drain ends by itself."""
    if len(layout.good_places) != 1 or layout.cordoned - {layout.master}:
        return False
    nodes = {pod.node for pod in layout.pods}
    return nodes == {layout.master, *layout.good_places} and spreading.is_count_ours(layout.deployment)


def obstacle_to_moves(layout: Layout) -> str:
    """Return why no eviction could spread the pods, or ""."""
    replicas = spreading.replicas_of(layout.deployment)
    if obstacle := spreading.objection_of_template(layout.deployment):
        return obstacle
    if layout.room < 2:
        is_master_free = layout.master in layout.places and not layout.pod_on_master
        return "it keeps them off the only master" if is_master_free else "no other node can run its pods"
    return f"its replicas are set to {replicas}" if replicas < 2 else ""


def pod_to_move(layout: Layout) -> Pod | None:
    """Return the pod that would start in a better place after an eviction. All pods must be ready."""
    if layout.pod_on_master is None:
        return spreading.pod_to_evict(layout.pods, layout.good_places) or _pod_for_another_site(layout)
    if layout.fits_workers and len(layout.pods) > 1:
        return layout.pod_on_master
    return spreading.pod_to_evict(layout.pods, layout.places)


def _pod_for_another_site(layout: Layout) -> Pod | None:
    """Return a pod that no site needs, if a site has none. The scheduler prefers the zone with the fewest pods."""
    if not layout.sites_without_pod or any(pod.node not in layout.places for pod in layout.pods):
        return None
    counts = Counter(layout.sites.get(pod.node) for pod in layout.pods)
    spare = [pod for pod in layout.pods if pod.node not in layout.sites or counts[layout.sites[pod.node]] > 1]
    return max(spare, key=lambda pod: (pod.unix_created, pod.name), default=None)
