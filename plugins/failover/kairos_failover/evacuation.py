"""Deletes the replaceable pods of one lost node, so that their ReplicaSets start new ones.

It deletes a pod as Kubernetes does on an unreachable node: with its grace period, and whatever its disruption budget
says. The pod stays Terminating until its kubelet returns. Its Services use it only while they have no ready pod.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection
from functools import partial

from kairos_core import EngineError, JobHost
from kairos_failover.connection import connect
from kairos_failover.events import Event, record
from kairos_failover.losses import NOT_READY
from kairos_failover.replaceable import (
    UNREACHABLE,
    UNREADY,
    controller_of,
    is_active,
    objection_of_owners,
    objection_of_pod,
)
from kairos_failover.taints import change_taint, read_renewals, readiness_of, taint_of
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.scheduling import offered_devices
from kairos_sdk.kubernetes.tables import key_of
from kairos_sdk.text import clean

PAUSES = (2.0, 4.0, 8.0, 15.0, 30.0, 60.0, 120.0, 120.0)
"""Seconds between the passes. A pod may have been on its way to the node, or another node may have become ready for
it. By the last pass, Kubernetes has evicted the pods itself."""

RETRY_DELAYS = (1.0, 30.0)
"""The first and the longest pause after a failed pass, in seconds."""

PARALLEL = 16
"""Pods that are deleted at the same time. If an admission webhook ran on the lost node, each request hangs until that
webhook's own pod has been replaced, so that pod must not wait for all others."""

LASTING_FAILURES = 4
"""Failed passes in a row that are reported. A single one is normal, since all masters try at about the same time."""

logger = logging.getLogger(__name__)


class Evacuation:
    """The work on a node whose Lease has stopped at `renewal`. `error` is not empty while the work keeps failing.

    `live_nodes` returns the names of the Nodes that are alive and Ready. `client` connects to the API server.
    If `renewal` is NOT_READY, the work lasts for as long as the kubelet reports a failure.
    """

    def __init__(
        self,
        host: JobHost,
        node: str,
        renewal: str,
        live_nodes: Callable[[], Collection[str]],
        *,
        client: Callable[[], KubernetesClient] | None = None,
    ) -> None:
        self.renewal = renewal
        self.error = ""
        self._client = client or partial(connect, host)
        self._node = node
        self._live_nodes = live_nodes
        self._explained: set[str] = set()  # the UIDs of the pods that stay

    async def run(self) -> None:
        """Work until Kubernetes has taken over. The caller cancels this when the node stops being lost."""
        for pause in (0.0, *PAUSES):
            await asyncio.sleep(pause)
            await self._pass_until_done()

    async def _pass_until_done(self) -> None:
        delay = RETRY_DELAYS[0]
        failures = 0
        while True:
            try:
                await self._pass(self._client(), is_retry=failures > 0)
            except EngineError as error:
                failures += 1
                if failures == LASTING_FAILURES:
                    logger.warning("cannot replace the pods of the lost node %s: %s", self._node, error)
                if failures >= LASTING_FAILURES:
                    self.error = clean(str(error), 400)
                    delay = min(2 * delay, RETRY_DELAYS[1])
                await asyncio.sleep(delay)
            else:
                self.error = ""
                return

    async def _pass(self, api: KubernetesClient, *, is_retry: bool) -> None:
        """Taint the Node, and try to delete each replaceable pod. Raises EngineError."""
        node = await api.get("Node", "", self._node)
        if node is None or not await self._is_still_silent(api):
            return
        failures: list[EngineError] = []
        try:
            await self._taint(api, node)
        except EngineError as error:
            if not is_retry:
                raise
            failures.append(error)  # a new pod may land on the node again, but the next pass deletes that too
        pods = iter(await self._candidates(api))

        async def work() -> None:
            for pod in pods:
                try:
                    await self._replace(api, pod)
                except EngineError as error:
                    failures.append(error)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(PARALLEL):
                tasks.create_task(work())
        if failures:
            raise failures[0]

    async def _taint(self, api: KubernetesClient, node: Object) -> None:
        if self.renewal == NOT_READY:  # Kubernetes has set a taint of its own
            return
        taint = taint_of(node)
        if taint != self.renewal and await change_taint(api, self._node, taint, self.renewal):
            logger.warning("the node %s is lost: its kubelet does not answer", self._node)
            message = "The kubelet does not answer. Pods without volumes are replaced on other nodes"
            await record(api, node, Event("NodeLost", message, self.renewal, "Warning"))

    async def _replace(self, api: KubernetesClient, pod: Object) -> None:
        if why := await _objection_of_owners(api, pod):
            self._explain(pod, why)
        elif await self._is_still_silent(api):  # this master may have been frozen since the last check
            await api.remove(pod)
            logger.info("deleted the pod %s, because its node %s is lost", key_of(pod), self._node)
            message = f"Deleted, so that another node runs it: the node {self._node} is lost"
            await record(api, pod, Event("ReplacedAfterNodeLoss", message))

    async def _candidates(self, api: KubernetesClient) -> list[Object]:
        """Return the outlines of the pods that are replaceable unless their owners object, by falling priority."""
        live = self._live_nodes()
        others: list[Object] | None = None
        found = []
        async for pod in api.scan("Pod", fields=f"spec.nodeName={self._node}"):
            if not is_active(pod) or controller_of(pod, "DaemonSet"):
                continue
            if others is None:
                others = [_node_outline(each) async for each in api.scan("Node") if each["metadata"]["name"] in live]
            if why := objection_of_pod(pod, others, UNREADY if self.renewal == NOT_READY else UNREACHABLE):
                self._explain(pod, why)
            else:
                found.append(_pod_outline(pod))
        return sorted(found, key=lambda pod: -pod["spec"]["priority"])

    async def _is_still_silent(self, api: KubernetesClient) -> bool:
        if self.renewal == NOT_READY:
            return readiness_of(await api.get("Node", "", self._node) or {}) == "False"
        renewals = await read_renewals(api, [self._node])
        return renewals[self._node] == self.renewal and self._node not in self._live_nodes()

    def _explain(self, pod: Object, why: str) -> None:
        if pod["metadata"]["uid"] not in self._explained:
            self._explained.add(pod["metadata"]["uid"])
            logger.info("the pod %s stays on the lost node %s, because %s", key_of(pod), self._node, why)


async def _objection_of_owners(api: KubernetesClient, pod: Object) -> str:
    replica_set = await _read_controller(api, pod, "ReplicaSet")
    if replica_set is None:
        return "its ReplicaSet is gone"
    deployment = await _read_controller(api, replica_set, "Deployment")
    return objection_of_owners(replica_set, deployment)


async def _read_controller(api: KubernetesClient, item: Object, kind: str) -> Object | None:
    reference = controller_of(item, kind)
    if reference is None:
        return None
    found = await api.get(f"apps/v1/{kind}", item["metadata"]["namespace"], reference["name"])
    return found if found and found["metadata"]["uid"] == reference["uid"] else None


def _pod_outline(pod: Object) -> Object:
    """Keep little of a pod, since each may have megabytes."""
    metadata = {key: pod["metadata"][key] for key in ("namespace", "name", "uid")}
    metadata["ownerReferences"] = [controller_of(pod, "ReplicaSet")]
    return {"kind": "Pod", "metadata": metadata, "spec": {"priority": pod["spec"].get("priority", 0)}}


def _node_outline(node: Object) -> Object:
    metadata = {key: node["metadata"].get(key) for key in ("name", "labels")}
    conditions = node.get("status", {}).get("conditions")
    status = {"conditions": conditions, "allocatable": offered_devices(node)}
    return {"metadata": metadata, "spec": node.get("spec", {}), "status": status}
