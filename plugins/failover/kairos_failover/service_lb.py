"""Keeps the ports of k3s' load balancer ServiceLB open while an upgrade changes the image of its pods.

Such a pod holds a port of its node, so its replacement cannot start before it is gone. But it forwards with rules in
its network namespace, and these outlive its containers. So Kairos changes the image in the running pod.

A DaemonSet keeps a pod that has the hash of its template, or the number of that template. During a rollout, Kairos
gives each pod the next number. The pod then survives one change of the template, and Kairos makes that change if it
concerns only images. After any other change, the pod loses the number, and the DaemonSet replaces it as usual.

Source: k3s, pkg/cloudprovider/servicelb.go; Kubernetes, pkg/controller/daemon/util/daemonset_util.go (IsPodUpdated).
"""

import asyncio
import logging
import math
import time
from collections.abc import Mapping

from kairos_core import EngineError, JobHost
from kairos_failover.connection import connect
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.tables import key_of

LABEL = "svccontroller.k3s.cattle.io/svcname"
"""The label of ServiceLB's DaemonSets."""

HASH = "controller-revision-hash"
NUMBER = "pod-template-generation"
TEMPLATE_NUMBER = "deprecated.daemonset.template.generation"

AFTERMATH = 120.0
"""Seconds after a master's turn in which k3s may still change the DaemonSets. It first has to elect a leader."""

POLL = 5.0
"""Seconds between two passes during that time. A pod keeps forwarding while it waits for its change."""

logger = logging.getLogger(__name__)


class ServiceLb:
    """Acts during the turns of a rollout and shortly after them. Otherwise it makes one pass when the agent starts."""

    def __init__(self, host: JobHost, *, is_on: bool) -> None:
        self._host = host
        self._is_on = is_on

    async def run(self) -> None:
        """Work until cancelled."""
        last_turn = -math.inf
        while True:
            if self._has_turn():
                last_turn = time.monotonic()
            keeps_pods = time.monotonic() - last_turn < AFTERMATH
            if await self._try_pass(keeps_pods=keeps_pods) and not keeps_pods:
                await self._host.wait_until(self._has_turn)
            else:
                await asyncio.sleep(POLL)

    def _has_turn(self) -> bool:
        masters = self._host.cluster.masters if self._host.cluster else ()
        members = (self._host.me, *self._host.cluster_members())
        return self._is_on and any(each.is_in_maintenance and each.alive and each.peer in masters for each in members)

    async def _try_pass(self, *, keeps_pods: bool) -> bool:
        """Return False if the pass must be repeated."""
        if not self._host.is_acting_master:
            return self._host.kubeconfig is not None
        try:
            await reconcile(connect(self._host), keeps_pods=keeps_pods)
        except (EngineError, LookupError, ValueError) as error:
            logger.debug("cannot update the pods of ServiceLB: %s", error)
            return False
        return True


async def reconcile(api: KubernetesClient, *, keeps_pods: bool) -> None:
    """Update ServiceLB's pods. With `keeps_pods`, they survive their template's next change. Raises EngineError."""
    for daemon_set in await api.list("apps/v1/DaemonSet", LABEL):
        metadata = daemon_set["metadata"]
        if daemon_set.get("status", {}).get("observedGeneration") != metadata.get("generation"):
            raise EngineError(f"the DaemonSet {key_of(daemon_set)} has no revision for its last change yet")
        selector = f"app={metadata['name']}"
        namespace = metadata["namespace"]
        revisions = await api.list("apps/v1/ControllerRevision", selector, namespace=namespace)
        by_hash = {each["metadata"]["labels"][HASH]: each for each in revisions}
        for pod in await api.list("Pod", selector, namespace=namespace):
            if patch := _patch_for(pod, daemon_set, by_hash, keeps_pods=keeps_pods):
                await api.amend(pod, patch)


def _patch_for(pod: Object, daemon_set: Object, revisions: Mapping[str, Object], *, keeps_pods: bool) -> Object | None:
    labels = pod["metadata"]["labels"]
    number = int((daemon_set["metadata"].get("annotations") or {}).get(TEMPLATE_NUMBER, 0))
    if not number or labels.get(HASH) not in revisions or "deletionTimestamp" in pod["metadata"]:
        return None
    newest = max(revisions, key=lambda each: revisions[each]["revision"])
    wanted = {HASH: newest, NUMBER: str(number + 1 if keeps_pods else number)}
    if labels[HASH] == newest:
        is_kept = labels.get(NUMBER) == str(number + 1)
        return {"metadata": {"labels": wanted}} if is_kept != keeps_pods else None
    if labels.get(NUMBER) != str(number):  # the DaemonSet replaces it
        return None
    old = revisions[labels[HASH]]["data"]["spec"]["template"]
    new = revisions[newest]["data"]["spec"]["template"]
    if _without_images(old) != _without_images(new):
        return {"metadata": {"labels": {NUMBER: None}}}
    images = {each["name"]: each["image"] for each in new["spec"]["containers"]}
    containers = [{**each, "image": images.get(each["name"], each["image"])} for each in pod["spec"]["containers"]]
    return {"metadata": {"labels": wanted}, "spec": {"containers": containers}}


def _without_images(template: Object) -> Object:
    containers = [{**each, "image": ""} for each in template["spec"]["containers"]]
    # Newer versions of Kubernetes leave out a `creationTimestamp` of null.
    metadata = {key: value for key, value in template["metadata"].items() if value is not None}
    return {"metadata": metadata, "spec": {**template["spec"], "containers": containers}}
