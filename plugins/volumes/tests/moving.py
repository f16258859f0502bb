"""A master and a real target in the move of two claims. Kubernetes and restic are fakes."""

import asyncio
import itertools
import time
from dataclasses import replace
from types import SimpleNamespace

from kairos_volumes import orders, steps
from kairos_volumes.claims import MACHINES, RESTORE, annotations_of
from kairos_volumes.restore import director, pod_stopping, switch
from kairos_volumes.restore.director import Director
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.restore.saved_volumes import is_current, saved_volume
from kairos_volumes.restore.target import Target

from kairos_core import EngineError, Member
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.local_volumes import nodes_of
from kairos_testing.k3s import objects
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.store import Store
from kairos_testing.volumes import claim_object, volume_object
from plugins.volumes.tests.records import identity, signed_record

OLD, NEW = (Member(identity(number).peer_id, f"node-{number}", node=f"node-{number}") for number in (1, 2))
NAMES = ("db", "wal")
FIRST = signed_record(time=1)
MOVED, UNCHANGED = (NEW.node, "done", "last"), (OLD.node, "failed", "stale")


class PowerCut(BaseException):
    pass


class World(KubernetesClient):
    """The API server and two machines. `fault` is raised before or after the request with the number `step`.

    Each order has the name of its claim. `on_request` is awaited before each request to a machine.
    """

    def __init__(self, directory, monkeypatch):
        self.store, self.directory = Store(directory / "state.json", shared=False), directory
        self.step, self.fault, self.steps, self.failing = -1, PowerCut(), itertools.count(), ()
        self.orders, self.manifests, self.last_backups = {}, {}, []
        self.cancelled = set()
        self.volume_of = lambda uid: None
        self.on_request = lambda request: asyncio.sleep(0)
        host = SimpleNamespace(cluster_members=lambda: [OLD, NEW], cluster=SimpleNamespace(generation=2), me=NEW)
        host.publish = lambda topic, value: None
        host.is_member = lambda peer: True
        host.is_online = lambda peer: peer == host.me.peer or host.is_member(peer)
        self.parts = SimpleNamespace(
            host=host, me=NEW.peer, directory=directory, ask=self.ask, name_of=str, require_master=lambda peer: None
        )
        self.target = Target(self.parts)
        monkeypatch.setattr(self.target, "_restore_files", self._restore_files)
        monkeypatch.setattr(orders, "restores", lambda host: self.orders)
        monkeypatch.setattr(orders, "cancellations", lambda host: self.cancelled)
        monkeypatch.setattr(steps, "writers", lambda directory: set())
        monkeypatch.setattr(director, "PAUSE", 0)
        monkeypatch.setattr(pod_stopping, "PAUSE", 0)
        monkeypatch.setattr(switch, "BIND_TIME", 0)

    async def start(self):
        for name in NAMES:
            (path := self.directory / name).mkdir()
            (path / "data").write_text("stale")
            uid = (await self.create(claim_object(name)))["metadata"]["uid"]
            volume = self.manifests[name] = volume_object(name, OLD.node, str(path), uid=uid)
            volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete"
            added = {"finalizers": ["kubernetes.io/pv-protection"], "annotations": {MACHINES: str(OLD.peer)}}
            await self.create(volume | {"metadata": volume["metadata"] | added})
            place = {"volume": name, "path": str(path), "target": str(NEW.peer), "node": NEW.node, "uid": uid}
            backup = {"record": FIRST.to_json(), "sources": [], "password": "", "is_move": True, "group": NAMES}
            self.orders[name] = orders.Restore(
                id=name, time=int(time.time()), claim=f"default/{name}", **place, **backup
            )
        await self.start_pod()
        self.steps = itertools.count()
        return self

    async def start_pod(self, phase="Running"):
        spec = {"nodeName": OLD.node, "volumes": [{"persistentVolumeClaim": {"claimName": name}} for name in NAMES]}
        metadata = {"namespace": "default", "name": "db"}
        await self.create({"kind": "Pod", "metadata": metadata, "spec": spec, "status": {"phase": phase}})

    def change(self, *names, **fields):
        self.orders |= {name: replace(self.orders[name], **fields) for name in names or NAMES}

    async def direct(self):
        await Director(self.parts, list(self.orders.values()), lambda: self, self.volume_of).run()

    async def outcome(self, name):
        """Check that nothing is left over, and return the volume's node, the result, and the data on the target."""
        self.step = -1
        item = await self.get("PersistentVolume", "", name)
        assert (item["spec"]["persistentVolumeReclaimPolicy"], await self.list("ConfigMap")) == ("Delete", [])
        assert "deletionTimestamp" not in item["metadata"]
        assert not list(self.directory.glob(".kairos-*"))
        [node] = nodes_of(item)
        return node, annotations_of(item)[RESTORE].split()[1], (self.directory / name / "data").read_text()

    async def outcomes(self):
        return {await self.outcome(name) for name in NAMES}

    async def owner(self):
        return annotations_of(await self.get("PersistentVolume", "", "db"))[MACHINES].partition(",")[0]

    async def known_volumes(self):
        """Return the names of the volumes that a master finds."""
        present = {each["metadata"]["name"]: each for each in await self.list("PersistentVolume")}
        saved = map(saved_volume, await self.list("ConfigMap"))
        return {*present, *(each["metadata"]["name"] for each in saved if is_current(each, None))}

    def usable(self):
        return [each for each in self._answer("GET", "/api/v1/persistentvolumes")["items"] if nodes_of(each)]

    async def ask(self, peer, request):
        self._count()
        name, order = request["request"], request["order"]
        if name in self.failing or (name, order) in self.failing:
            raise OperationError("the disk is full")
        if name == "swap":
            assert order not in [each["metadata"]["name"] for each in self.usable()], "a pod could start"
            assert not [each for each in await self.list("Pod") if each["status"]["phase"] == "Running"]
        await self.on_request(request)
        if name == "last_backup":
            self.last_backups.append(
                signed_record(time=len(self.last_backups) + 2, order=order, group=request["group"])
            )
            return {"state": "done", "record": self.last_backups[-1].to_json(), "sources": []}
        self.parts.me = peer
        reply = await getattr(self.target, f"on_{name}")(OLD.peer, request)
        self.parts.me = NEW.peer
        self._count()
        return reply

    async def _restore_files(self, order, record, sources):
        data = Replacement(order.path, order.id).staging / "data"
        data.mkdir(parents=True, exist_ok=True)
        (data / "data").write_text("last" if record.order else "first")

    async def _request(self, method, path, body=None, accept=""):
        if path.startswith("/api/v1/nodes/"):
            return None if path.endswith("removed") else {"metadata": {"name": path.rpartition("/")[2], "uid": "uid"}}
        if method == "DELETE" and "/persistentvolumes/" in path:
            assert self._answer("GET", path)["spec"]["persistentVolumeReclaimPolicy"] == "Retain", "it loses its data"
        if method != "GET":
            self._count()
        return self._answer(method, path, body)

    def _answer(self, method, path, body=None):
        try:
            return objects.answer(self.store, method, path, body or {})
        except ErrorAnswer as answer:
            if answer.status == 404 and method in ("GET", "DELETE"):
                return None
            raise EngineError(answer.text) from None

    def _count(self):
        if next(self.steps) == self.step:
            raise self.fault
