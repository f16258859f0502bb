"""Force-deletes the pods of a node that is no longer trusted, or that was replaced during a cluster restore.

The Node authorizer lets a kubelet read the Secrets of every pod object that is bound to its node's name, whether or not
the Node exists. Only that kubelet confirms a graceful deletion, and a drain skips the pods of DaemonSets.

Source: kubernetes.io, reference/access-authn-authz/node and concepts/workloads/pods/pod-lifecycle.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from urllib.parse import urlencode

from kairos_core.cluster.joining.node_name import NODE_NAME
from kairos_core.errors import EngineError
from kairos_core.kubernetes.api_requests import AnswerTooLargeError, SlowAnswerError, request_server, silence
from kairos_core.kubernetes.credentials import parse_kubeconfig
from kairos_core.kubernetes.objects import Object, path_of
from kairos_core.kubernetes.secrets import secrets_of

SETTLE = 1.0
"""Seconds between deleting pods and listing them again: time for controllers to replace them, and for the Node
authorizer of each API server to see the deletion. Lowering it may report success too early."""

ROUNDS = 5
"""Maximum rounds of deletion. Pods that remain or reappear after them cause an error."""

LEASE_OVERDUE = 15.0
"""Seconds for which a Lease must stay unchanged before its kubelet counts as dead. It renews it every 10 seconds."""

MAX_REASON = 120
"""Maximum length of the API server's message in an error, which must fit into a removal status."""


class LeaseObserver:
    """Notices that a kubelet has stopped renewing its Lease.

    The Lease's time is from the kubelet's clock, which may be behind. So only the time between observations counts.
    """

    def __init__(self) -> None:
        self._renewal: object = None
        self._since = 0.0

    def is_overdue(self, lease: Object, now: float) -> bool:
        """Note the current Lease, and return True if a renewal is missing. A missing Lease proves nothing."""
        spec = lease.get("spec")
        renewal = spec.get("renewTime") if isinstance(spec, dict) else None
        if renewal is None or renewal != self._renewal:
            self._renewal = renewal
            self._since = now
        return now - self._since >= LEASE_OVERDUE


class NodePods:
    """Lists and deletes the pods of one node. The attribute `secrets` collects the Secrets that those pods use."""

    def __init__(self, kubeconfig: str, node_name: str) -> None:
        self.secrets: set[str] = set()
        self._kubeconfig = kubeconfig
        self._name = node_name.lower()
        self._refusal = ""
        self._is_settled = True

    async def list(self) -> Sequence[Object]:
        """Return the pods that are bound to the node. Raises EngineError."""
        if not NODE_NAME.fullmatch(self._name):  # the node chose its name, and "," would select all unscheduled pods
            return ()
        try:
            pods = await self._list()
            self.secrets |= secrets_of(pods)
        except EngineError as error:
            raise EngineError(f"cannot list the pods of {self._name}: {error}") from None
        except KeyError, TypeError:
            raise EngineError(f"cannot list the pods of {self._name}: the answer is not a list of pods") from None
        return pods

    async def cordon(self) -> None:
        """Cordon the node so that it gets no new pods. Errors are ignored, because `remove()` also deletes new pods."""
        if NODE_NAME.fullmatch(self._name):
            with suppress(EngineError):
                await self._request("PATCH", f"/api/v1/nodes/{self._name}", {"spec": {"unschedulable": True}})

    async def delete(self, pods: Sequence[Object]) -> None:
        """Delete pods immediately, ignoring disruption budgets and finalizers. `remove()` reports any failure."""
        for metadata in (pod["metadata"] for pod in pods):
            # The UID protects a StatefulSet's replacement, which has the same name on another node.
            path = path_of("Pod", metadata["namespace"], metadata["name"])
            same = {"uid": metadata["uid"]}
            self._is_settled = False
            try:
                await self._request("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": same})
                if metadata.get("finalizers"):
                    await self._request("PATCH", path, {"metadata": {**same, "finalizers": None}})
            except EngineError as error:
                self._refusal = str(error)

    async def delete_node(self, uid: str | None) -> None:
        """Delete the Node without draining it, unless it was replaced by one with another UID. Raises EngineError."""
        await self._request("DELETE", path_of("Node", name=self._name), {"preconditions": {"uid": uid}})

    async def keep_deleting(self) -> None:
        """Keep deleting the node's pods until cancelled, so that a new pod cannot block a drain."""
        while True:
            await asyncio.sleep(SETTLE)
            with suppress(EngineError):
                await self.delete(await self.list())

    async def keep_finishing_evictions(self) -> None:
        """Until cancelled, delete the evicted pods whenever no kubelet runs that could stop them.

        A pod with a disruption budget stays until Kubernetes has noticed the loss, and the drain deletes it. One with a
        finalizer stays too.
        """
        path = path_of("coordination.k8s.io/v1/Lease", "kube-node-lease", self._name)
        observer = LeaseObserver()
        while True:
            await asyncio.sleep(SETTLE)
            lease: Object = {}
            with suppress(EngineError):  # the wait begins again, since the kubelet may not reach the API either
                lease = await self._request("GET", path)
            with suppress(EngineError):
                if observer.is_overdue(lease, time.monotonic()):
                    evicted = (pod for pod in await self.list() if "deletionTimestamp" in pod["metadata"])
                    await self.delete([pod for pod in evicted if not pod["metadata"].get("finalizers")])

    async def remove(self) -> None:
        """Delete the node's pods, and wait until all are gone and none is recreated there. Raises EngineError."""
        pods: Sequence[Object] = ()
        for _ in range(ROUNDS):
            if not self._is_settled:
                await asyncio.sleep(SETTLE)
            self._refusal = ""
            if not (pods := await self.list()):
                return
            await self.delete(pods)
        first = "{namespace}/{name}".format_map(pods[0]["metadata"])
        if self._refusal:
            raise EngineError(f"cannot delete all pods of {self._name}, such as {first}: {self._refusal}")
        raise EngineError(
            f"pods keep being created on {self._name}, such as {first}. Remove nodeName from the workload that "
            "creates them"
        )

    async def _list(self) -> Sequence[Object]:
        """Read all pods at once, or one by one if any user's large pods make that answer too large."""
        query = {"fieldSelector": f"spec.nodeName={self._name}"}
        try:
            return (await self._request("GET", f"{path_of('Pod')}?{urlencode(query)}"))["items"] or ()
        except EngineError as error:
            if not isinstance(error.__cause__, AnswerTooLargeError | SlowAnswerError):
                raise
        pods: tuple[Object, ...] = ()
        while True:
            page = await self._request("GET", f"{path_of('Pod')}?{urlencode(query)}&limit=1", is_one_object=True)
            pods += tuple(page["items"] or ())
            if not (position := page["metadata"].get("continue")):
                return pods
            query["continue"] = position

    async def _request(self, method: str, path: str, body: Object | None = None, *, is_one_object: bool = False) -> Any:
        """Return the API server's response, or an empty one if the object is gone or replaced. Raises EngineError."""
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Accept": "application/json", "Content-Type": media}
        content = json.dumps(body) if body else ""
        try:
            status, text = await request_server(
                parse_kubeconfig(self._kubeconfig), f"{method} {path}", headers, content, is_one_object
            )
        except (OSError, ValueError) as error:
            raise EngineError(silence(error)) from error
        if status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            return {}
        try:
            answer = json.loads(text)
            if status < HTTPStatus.MULTIPLE_CHOICES:
                return answer
            reason = str(answer["message"])
        except ValueError, KeyError, TypeError:
            reason = text.strip()
        raise EngineError(f"status {status}: {reason[-MAX_REASON:]}")
