"""Creates the namespace of a test, and deletes it together with whatever killed tests have left."""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

from kairos_app.cli.output import say
from kairos_cluster_test import manifests
from kairos_cluster_test.manifests import LIFETIME, STORAGE, Options
from kairos_cluster_test.waiting import POLL
from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient, Object
from kairos_sdk.kubernetes.retrying import retry_request
from kairos_sdk.text import clean

CLAIM = "PersistentVolumeClaim"

GRACE = 20.0
"""Seconds that the cleanup gives a provisioner to finish a new volume, and a node to confirm that a pod has stopped."""

MIN_CLEANUP = 90.0
"""Seconds for the cleanup, even with a shorter --timeout."""

MAX_REASON = 400
"""Characters of a message from Kubernetes."""

_NAME = re.compile(r"kairos-test-[0-9a-f]{8}")


class Namespace:
    """The name is random, so tests can run at the same time. All methods raise EngineError."""

    def __init__(self, client: KubernetesClient, options: Options) -> None:
        self.client = client
        self.name = f"kairos-test-{secrets.token_hex(4)}"
        self._options = options
        self._creating: asyncio.Task[Object] | None = None
        self._provisioned_by = 0.0

    async def create(self) -> None:
        """Create the namespace, and start to delete those of killed tests."""
        # The server may complete a cancelled request after the cleanup has found nothing.
        self._creating = asyncio.create_task(self._create(manifests.namespace(self.name, self._options)))
        own = await asyncio.shield(self._creating)
        await self.add(manifests.account())
        with suppress(EngineError):  # another test may be doing the same
            await self._delete_leftovers(_created(own))

    async def add(self, wanted: Object) -> Object:
        """Create an object in the namespace, and return it."""
        if wanted["kind"] == CLAIM:
            self._provisioned_by = time.monotonic() + GRACE
        return await self._create({**wanted, "metadata": {**wanted["metadata"], "namespace": self.name}})

    async def get(self, kind: str, name: str) -> Object:
        """Return an object of the namespace, which is empty if it does not exist."""
        return await self.client.get(kind, self.name, name) or {}

    async def list(self, kind: str, fields: str = "") -> Sequence[Object]:
        """Return the namespace's objects of a kind."""
        return await self.client.list(kind, namespace=self.name, fields=fields)

    async def last_event(self, item: Object) -> str:
        """Return the message of the latest warning about an object, or else of its latest event."""
        events = await self.list("Event", f"involvedObject.uid={item['metadata']['uid']}")
        ranked = [(each.get("type") == "Warning", each.get("lastTimestamp") or "", each) for each in events]
        ranked.sort(key=lambda each: each[:2])
        return clean(ranked[-1][2].get("message"), MAX_REASON) if ranked else ""

    async def delete(self) -> str:
        """Delete the namespace and its volume, and wait for that. Return what is left, or an empty text."""
        if self._creating:
            with suppress(EngineError):
                await self._creating
        # A volume that appears after its claim is gone would be missed.
        while time.monotonic() < self._provisioned_by and await self._is_provisioning():  # noqa: ASYNC110
            await asyncio.sleep(POLL)
        began = time.monotonic()
        while True:
            waited = time.monotonic() - began
            try:
                left = await self._delete(self.name, at_once=waited > GRACE)
            except EngineError as error:
                left = f"cannot delete the namespace {self.name}: {error}"
            if not left or waited > max(self._options.timeout, MIN_CLEANUP):
                return left
            await asyncio.sleep(POLL)

    async def _create(self, wanted: Object) -> Object:
        try:
            return await retry_request(lambda: self.client.create(wanted))
        except EngineError:  # an attempt whose answer was lost may have succeeded
            metadata = wanted["metadata"]
            kind = f"{wanted['apiVersion']}/{wanted['kind']}"
            if present := await self.client.get(kind, metadata.get("namespace", ""), metadata["name"]):
                return present
            raise

    async def _is_provisioning(self) -> bool:
        return bool((await self.get(CLAIM, STORAGE)).get("status", {}).get("phase") == "Pending")

    async def _delete_leftovers(self, now: datetime) -> None:
        """`now` is the cluster's time, because the clock of this machine may differ."""
        for other in await self.client.owned("Namespace"):
            name = other["metadata"]["name"]
            lifetime = other["metadata"].get("annotations", {}).get(LIFETIME, "")
            if name == self.name or not lifetime.isdecimal():
                continue
            if (now - _created(other)).total_seconds() > int(lifetime):
                say(f"Deleting the namespace {name}, which an earlier test has left")
                await self._delete(name, at_once=True)
            elif not _is_terminating(other):
                say(f"Note: another test is running. If it was killed, run: kubectl delete namespace {name}")
        for volume in await self.client.list("PersistentVolume"):
            if _namespace_of(volume):
                await self._release(volume)

    async def _delete(self, name: str, *, at_once: bool) -> str:
        """Take the next steps to delete a test's namespace. Return what was still there."""
        left = ""
        present = await self.client.get("Namespace", "", name)
        if present and not _is_terminating(present):
            await self.client.remove(present)
        for volume in await self.client.list("PersistentVolume"):
            if _namespace_of(volume) == name:
                await self._release(volume)
                left = f"the provisioner has not deleted the PersistentVolume {volume['metadata']['name']}"
        # Kubernetes would wait for ever for the pod on a node that has failed.
        for pod in await self.client.list("Pod", namespace=name):
            if at_once or not _is_terminating(pod):
                await self.client.remove(pod, at_once=at_once)
        if present:
            conditions = present.get("status", {}).get("conditions", ())
            reasons = [clean(each.get("message"), MAX_REASON) for each in conditions if each["status"] == "True"]
            left = "; ".join((f"the namespace {name} is still terminating", *reasons))
        return left

    async def _release(self, volume: Object) -> None:
        """Make the provisioner delete a volume after its claim, even if its class retains volumes."""
        if volume["spec"].get("persistentVolumeReclaimPolicy") != "Delete":
            await self.client.amend(volume, {"spec": {"persistentVolumeReclaimPolicy": "Delete"}})


def _namespace_of(volume: Object) -> str:
    """Return the namespace of the test for which a volume was created, or "". Any other volume may hold data."""
    claim = volume["spec"].get("claimRef", {})
    is_provisioned = claim.get("uid") and volume["metadata"]["name"].endswith(claim["uid"])
    is_of_test = claim.get("name") == STORAGE and _NAME.fullmatch(claim.get("namespace", ""))
    return claim["namespace"] if is_provisioned and is_of_test else ""


def _created(item: Object) -> datetime:
    return datetime.fromisoformat(item["metadata"]["creationTimestamp"])


def _is_terminating(item: Object) -> bool:
    return "deletionTimestamp" in item["metadata"]
