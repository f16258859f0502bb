"""Stops the pods that use a group of claims, and keeps new ones from starting while their directories change."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from datetime import datetime

from kairos_core import JobHost
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.machines import read_machine
from kairos_volumes.claims import Object, users_of
from kairos_volumes.restore.switch import Switch

STOP_TIME = 900.0
"""Seconds that a deleted pod may remain after its grace period."""

SLOW_STOP = 10.0
"""Seconds after which the progress names the pod that has not stopped yet."""

KILL_TIME = 15.0
"""Seconds after a pod's grace period in which the kubelet kills it. A finalizer may keep the object for longer."""

PAUSE = 0.5
"""Seconds between two lists of the pods."""


class PodStopper:
    """Stops pods in one namespace. `report` gets the progress. Each method raises KairosError if Kubernetes fails."""

    def __init__(self, host: JobHost, namespace: str, report: Callable[[str], None]) -> None:
        self._host = host
        self._namespace = namespace
        self._report = report

    async def stop(self, api: KubernetesClient, switches: Sequence[Switch], check: Callable[[], None]) -> None:
        """Take the PersistentVolumes away, delete the pods, and wait until those have stopped.

        `check` runs before each attempt, and may raise an error to end the wait. Raises OperationError if a pod stays.
        """
        began = time.monotonic()
        doomed: set[str] = set()
        is_first = True
        while switches:
            check()
            is_disturbed = any([await each.withdraw() for each in switches])
            users = await self._users(api, switches)
            # A controller replaces a pod at once if its template names a node. That one cannot mount the volume.
            doomed |= {uid for uid, pod in users.items() if is_first or is_disturbed or _is_running(pod)}
            is_first = False
            if not (pods := [pod for uid, pod in users.items() if uid in doomed]):
                return
            slowest = max(pods, key=_grace_period)
            name = slowest["metadata"]["name"]
            if time.monotonic() - began > _grace_period(slowest) + STOP_TIME:
                raise OperationError(f"the pod {name} does not stop")
            if time.monotonic() - began > SLOW_STOP:
                self._report(f"stopping the pod {name}, whose grace period is {_grace_period(slowest)} s")
            await self._delete(api, pods)
            await asyncio.sleep(PAUSE)

    async def wait_for_deleted(self, api: KubernetesClient, switches: Sequence[Switch]) -> None:
        """Keep the volumes away while deleted pods stop. A ReplicaSet would start a second writer beside them."""
        while switches:
            users = await self._users(api, switches)
            if not any(map(_is_stopping, users.values())):
                return
            self._report("waiting until the deleted pods have stopped")
            await asyncio.sleep(PAUSE)

    async def _users(self, api: KubernetesClient, switches: Sequence[Switch]) -> dict[str, Object]:
        """Return the pods that use the claims, by UID."""
        listed = await api.list("Pod", namespace=self._namespace)
        return {pod["metadata"]["uid"]: pod for each in switches for pod in users_of(each.order.claim, listed)}

    async def _delete(self, api: KubernetesClient, pods: Sequence[Object]) -> None:
        for pod in pods:
            is_lost = await self._is_lost(api, pod["spec"]["nodeName"])
            if is_lost or "deletionTimestamp" not in pod["metadata"]:
                await api.remove(pod, at_once=is_lost)

    async def _is_lost(self, api: KubernetesClient, name: str) -> bool:
        """Return True if no kubelet will confirm that the pods of a Node have stopped."""
        if (node := await api.get("Node", "", name)) is None:
            return True
        if machine := await read_machine(api, node, self._host.cluster_members()):
            return not self._host.is_online(machine.peer)
        conditions = node.get("status", {}).get("conditions", ())
        return not any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def _is_running(pod: Object) -> bool:
    return bool(pod.get("status", {}).get("phase") == "Running")


def _grace_period(pod: Object) -> int:
    """Return the seconds that a pod has to stop. Whoever deletes it may choose another time than its own."""
    own = pod["spec"].get("terminationGracePeriodSeconds", 30)
    return int(max(own, pod["metadata"].get("deletionGracePeriodSeconds", 0)))


def _is_stopping(pod: Object) -> bool:
    """Return True if a deleted pod may still run. Its `deletionTimestamp` is the end of its grace period."""
    end = pod["metadata"].get("deletionTimestamp")
    return bool(end) and time.time() < datetime.fromisoformat(end).timestamp() + KILL_TIME
