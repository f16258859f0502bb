"""Workloads that fail. The fake k3s has no controllers, so this writes what they would."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from kairos_testing.lifecycle.kubernetes_api import ApiUnavailable
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.world import World

_POD = {"containers": [{"name": "main", "image": "example.org/main"}]}
_CRASHED = {
    "name": "main",
    "ready": False,
    "restartCount": 9,
    "state": {"waiting": {"reason": "CrashLoopBackOff"}},
    "lastState": {"terminated": {"exitCode": 1, "reason": "Error"}},
}


@asynccontextmanager
async def crashing_deployment(world: World, name: str, node: str) -> AsyncIterator[None]:
    """Keep a Deployment whose only pod is in a crash loop. Raises Violation."""
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": _POD}
    spec = {"replicas": 1, "selector": {"matchLabels": labels}, "template": template}
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}], "containerStatuses": [_CRASHED]}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec, "status": {"replicas": 1}}
    pod = {"apiVersion": "v1", "kind": "Pod", "spec": {**_POD, "nodeName": node}, "status": status}
    async with _objects(world, name, deployment, {**deployment, "kind": "ReplicaSet"}, pod):
        yield


@asynccontextmanager
async def failing_cron_job(world: World, name: str) -> AsyncIterator[None]:
    """Keep a CronJob whose last Job has failed. Raises Violation."""
    spec = {"template": {"spec": _POD}}
    status = {"failed": 1, "conditions": [{"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}]}
    job = {"apiVersion": "batch/v1", "kind": "Job", "spec": spec, "status": status}
    daily = {"schedule": "0 3 * * *", "jobTemplate": {"spec": spec}}
    async with _objects(world, name, {"apiVersion": "batch/v1", "kind": "CronJob", "spec": daily}, job):
        yield


@asynccontextmanager
async def _objects(world: World, name: str, *bodies: Row) -> AsyncIterator[None]:
    """Create objects with one name, of which each owns the next. Delete them afterwards."""
    owners: list[Row] = []
    for body in bodies:
        metadata = {"name": name, "labels": {"app": name}, "ownerReferences": owners}
        created = await _change(world, "POST", _collection(body), {**body, "metadata": metadata})
        uid = created["metadata"]["uid"]
        kind = {key: body[key] for key in ("apiVersion", "kind")}
        owners = [{**kind, "name": name, "uid": uid, "controller": True}]
    yield
    for body in reversed(bodies):
        await _change(world, "DELETE", f"{_collection(body)}/{name}", None)


def _collection(body: Row) -> str:
    root = "api" if body["apiVersion"] == "v1" else "apis"
    return f"/{root}/{body['apiVersion']}/namespaces/default/{body['kind'].lower()}s"


async def _change(world: World, method: str, path: str, body: Row | None) -> Any:
    async def attempt() -> Any:
        with suppress(ApiUnavailable):  # one of the masters may just have been lost
            return await world.api.ask(method, path, body)
        return None

    return await world.until(f"the API accepts {method} {path}", attempt)
