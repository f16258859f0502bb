"""The fake API server in a thread, with a count of its requests, and objects for tests of the view."""

import asyncio
from collections import Counter
from contextlib import contextmanager
from http import HTTPStatus

from kairos_core import SecretStr
from kairos_sdk.kubernetes import client
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from kairos_testing.k3s import in_process, listener, objects
from kairos_testing.k3s.api import Api, ErrorAnswer
from kairos_testing.k3s.store import Heartbeat, Store
from tests.kubernetes import without_tls

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
READY = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}


class FakeCluster:
    """`lists` and `watches` count requests by resource. Requests for the resources in `broken` fail."""

    def __init__(self, directory, store, kubeconfig):
        self.store = store
        self.api = KubernetesClient(kubeconfig, "user")
        self.host = FakeJobHost(directory)
        self.host.kubeconfig = SecretStr(kubeconfig)
        self.lists = Counter()
        self.watches = Counter()
        self.broken = set()

    def add_node(self, name, *labels):
        self.store.beat(Heartbeat(name, "password", "10.1.0.1", (), labels), is_first=True)

    async def add(self, *items):
        return [await self.api.create(item) for item in items]

    def add_at_once(self, items):
        """Create objects in one transaction and without a size limit, and return them."""
        with self.store.records() as records:
            stored = objects._Objects(records)
            return [stored.create(_plural(it["kind"]), it["metadata"].get("namespace", ""), it) for it in items]

    async def delete(self, kind, name, namespace="default"):
        await self.api.remove(await self.api.get(kind, namespace, name))


def _plural(kind):
    return kind.lower() + ("es" if kind.endswith("s") else "s")


@contextmanager
def fake_cluster(directory, monkeypatch, *, has_tls=False):
    api_server = in_process.api_server if has_tls else without_tls.api_server
    store = Store(directory / "state.json", shared=False)
    create = Api.__init__
    route = listener._ApiHandler._route

    def counting(handler, path):
        resource = path.rpartition("/")[2]
        if "watch=" in handler.path:
            cluster.watches[resource] += 1
        elif "?" in handler.path:
            cluster.lists[resource] += 1
        if resource in cluster.broken and handler.command == "GET":
            raise ErrorAnswer(HTTPStatus.INTERNAL_SERVER_ERROR, '{"message": "the disk is on fire"}')
        return route(handler, path)

    monkeypatch.setattr(Api, "__init__", lambda self, _, *rest, grace: create(self, store, *rest, grace=3600))
    monkeypatch.setattr(listener._ApiHandler, "_route", counting)
    monkeypatch.setattr(client, "RETRY_DELAYS", (0.02, 0.02))
    with api_server(directory) as kubeconfig:
        cluster = FakeCluster(directory, store, kubeconfig)
        yield cluster


async def until(condition):
    """Wait for the server's thread."""
    async with asyncio.timeout(100):
        while not condition():  # noqa: ASYNC110 - a test's condition has no event
            await asyncio.sleep(0.005)


def template(app, *claims, read_only=(), container=None, **spec):
    mounts = [{"name": each, "mountPath": f"/{each}", "readOnly": each in read_only} for each in claims]
    main = {"name": "main", "image": f"{app}:1", "volumeMounts": mounts, **(container or {})}
    volumes = [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in claims]
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": [main], "volumes": volumes, **spec}}


def workload(kind, name, pod_template, **spec):
    spec = {"template": pod_template, **spec}
    return {
        "apiVersion": "batch/v1" if kind == "CronJob" else "apps/v1",
        "kind": kind,
        "metadata": {"namespace": "default", "name": name},
        "spec": {"jobTemplate": {"spec": spec}} if kind == "CronJob" else spec,
    }


def deployment(name, *claims, replicas=1, **options):
    return workload("Deployment", name, template(name, *claims, **options), replicas=replicas)


def stateful_set(name, own, *shared, replicas=1, **options):
    templates = [{"metadata": {"name": each}} for each in own]
    pod_template = template(name, *shared, **options)
    return workload("StatefulSet", name, pod_template, replicas=replicas, volumeClaimTemplates=templates)


def pod(name, pod_template, owner="", status=READY, **metadata):
    """Return a pod. `owner` is its controller, such as "StatefulSet db" or "ReplicaSet web-HASH"."""
    labels = dict(pod_template["metadata"]["labels"])
    if owner:
        kind, controller = owner.split()
        version = "batch/v1" if kind == "Job" else "apps/v1"
        metadata["ownerReferences"] = [{"apiVersion": version, "kind": kind, "name": controller, "controller": True}]
        labels |= {"pod-template-hash": "abc"} if kind == "ReplicaSet" else {}
    metadata = {"namespace": "default", "name": name, "labels": labels, **metadata}
    return {"kind": "Pod", "metadata": metadata, "spec": pod_template["spec"], "status": status}
