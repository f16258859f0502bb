"""A master directs a real target through a move, and is interrupted at each step. Kubernetes and restic are fakes."""

import asyncio
import itertools
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_volumes import orders
from kairos_volumes.cluster.claims import MACHINES
from kairos_volumes.restore import director, steps
from kairos_volumes.restore.director import Director
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.restore.target import VALID, Target

from kairos_core import EngineError, Member, TransportError
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.k3s import objects
from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.store import Store
from kairos_testing.volumes import claim_object, volume_object
from plugins.volumes.tests.listed import find_volumes
from plugins.volumes.tests.records import identity, signed_record

OLD, NEW = (Member(identity(number).peer_id, f"node-{number}", node=f"node-{number}") for number in (1, 2))
FIRST, LAST = signed_record(time=1), signed_record(time=2, order="order")


class PowerCut(BaseException):
    pass


class World(KubernetesClient):
    """The API server and two machines. `fault` is raised before or after the request with the number `step`."""

    def __init__(self, directory, monkeypatch):
        self.store, self.volume = Store(directory / "state.json", shared=False), directory / "volume"
        self.step, self.fault, self.steps, self.failing = -1, PowerCut(), itertools.count(), ""
        host = SimpleNamespace(members=lambda: [OLD, NEW], cluster=SimpleNamespace(generation=2), identity=identity(2))
        host.is_alive = host.is_member = lambda peer: True
        self.parts = SimpleNamespace(
            host=host, me=NEW.peer, directory=directory, ask=self.ask, name_of=str, require_master=lambda peer: None
        )
        self.target = Target(self.parts)
        monkeypatch.setattr(self.target, "_restore_files", self._restore_files)
        monkeypatch.setattr(orders, "restores", lambda host: {"order": self.order})
        monkeypatch.setattr(steps, "writers", lambda directory: set())
        monkeypatch.setattr(director, "PAUSE", 0)

    async def start(self):
        self.volume.mkdir()
        (self.volume / "data").write_text("stale")
        uid = (await self.create(claim_object("db")))["metadata"]["uid"]
        volume = volume_object("db", OLD.node, str(self.volume), uid=uid)
        volume["metadata"] |= {"finalizers": ["kubernetes.io/pv-protection"], "annotations": {MACHINES: str(OLD.peer)}}
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete"
        await self.create(volume)
        spec = {"nodeName": OLD.node, "volumes": [{"persistentVolumeClaim": {"claimName": "db"}}]}
        await self.create({"kind": "Pod", "metadata": {"namespace": "default", "name": "db"}, "spec": spec})
        place = {"volume": "db", "path": str(self.volume), "target": str(NEW.peer), "node": NEW.node}
        backup = {"record": FIRST.to_json(), "sources": [], "password": "", "is_move": True}
        self.order = orders.Restore(id="order", time=int(time.time()), claim="default/db", uid=uid, **place, **backup)
        self.steps = itertools.count()
        return self

    async def direct(self):
        await Director(self.parts, self.order, lambda: self, lambda: asyncio.sleep(0)).run()

    async def outcome(self):
        """Check that nothing is left over, and return the volume's node, the result, and the data on the target."""
        self.step = -1
        [volume], [item] = await find_volumes(self, [OLD, NEW]), await self.list("PersistentVolume")
        assert (item["spec"]["persistentVolumeReclaimPolicy"], await self.list("ConfigMap")) == ("Delete", [])
        assert "deletionTimestamp" not in item["metadata"]
        assert (volume.is_stranded, volume.is_switching) == (False, False)
        assert not list(self.volume.parent.glob(".kairos-*"))
        return volume.node, volume.restore.split()[1], (self.volume / "data").read_text()

    async def ask(self, peer, request):
        self._count()
        if (name := request["request"]) == self.failing:
            raise OperationError("the disk is full")
        if name in ("last_backup", "swap"):
            assert self._answer("GET", "/api/v1/persistentvolumes")["items"] == [], "a pod could start"
            assert self._answer("GET", "/api/v1/pods")["items"] == []
        if name == "last_backup":
            return {"state": "done", "record": LAST.to_json(), "sources": []}
        reply = await getattr(self.target, f"on_{name}")(OLD.peer, request)
        self._count()
        return reply

    async def _restore_files(self, order, record, sources):
        data = Replacement(order.path, order.id).staging / "data"
        data.mkdir(parents=True, exist_ok=True)
        (data / "data").write_text("last" if record == LAST else "first")

    async def _request(self, method, path, body=None, accept=""):
        if path.startswith("/api/v1/nodes/"):
            return {"metadata": {}}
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


@pytest.fixture
async def world(tmp_path, monkeypatch):
    return await World(tmp_path, monkeypatch).start()


@pytest.mark.parametrize("fault", [PowerCut(), TransportError("no answer")], ids=["power cut", "lost message"])
async def test_a_move_finishes_after_an_interruption_at_each_step(tmp_path, monkeypatch, fault):
    for step in itertools.count():
        world = await World(tmp_path / str(step), monkeypatch).start()
        world.step, world.fault = step, fault
        try:
            await world.direct()
        except PowerCut:
            assert len(await find_volumes(world, [OLD, NEW])) == 1, "the next master must find the volume"
            world.target._steps = steps.Steps()
            await world.direct()
        is_last = next(world.steps) <= step
        assert await world.outcome() == (NEW.node, "done", "last"), step
        assert (tmp_path / f"{step}/volume.replaced-order/data").read_text() == "stale"
        if is_last:
            break
    assert step > 12


@pytest.mark.parametrize(("request_name", "pods"), [("stage", 1), ("last_backup", 0)])
async def test_after_a_failure_the_volume_is_as_before(world, request_name, pods):
    world.failing = request_name
    await world.direct()
    assert await world.outcome() == (OLD.node, "failed", "stale")
    assert len(await world.list("Pod")) == pods


async def test_a_pod_that_still_writes_stops_the_swap(world, monkeypatch, tmp_path):
    monkeypatch.setattr(steps, "writers", lambda directory: {tmp_path / "pod"})
    monkeypatch.setattr(steps, "STOP_TIME", -1)
    await world.direct()
    assert await world.outcome() == (OLD.node, "failed", "stale")


async def test_an_old_order_is_not_begun(world):
    world.order = replace(world.order, time=world.order.time - 2 * VALID)
    await world.direct()
    assert await world.outcome() == (OLD.node, "failed", "stale")


async def test_a_second_master_cannot_stage_the_first_backup_over_the_last(world):
    for record in (FIRST, LAST, FIRST):
        await world.target.on_stage(OLD.peer, {"order": "order", "record": record.to_json(), "sources": []})
    await world.target.on_swap(OLD.peer, {"order": "order"})
    assert (world.volume / "data").read_text() == "last"


async def test_a_backup_that_the_operator_has_not_ordered_is_refused(world):
    with pytest.raises(OperationError, match="has not ordered"):
        await world.target.on_stage(OLD.peer, {"order": "order", "record": signed_record(3, order="order").to_json()})


async def test_a_restore_of_the_cluster_does_not_repeat_a_move_over_newer_data(world):
    before = world.store.copy()["records"]
    await world.direct()
    (world.volume / "data").write_text("newer")
    with world.store.records() as records:
        records.update(before)
    await world.direct()
    assert await world.outcome() == (NEW.node, "done", "newer")


async def test_after_a_restore_of_the_cluster_no_pod_runs_while_the_target_is_absent(world, monkeypatch):
    world.order, ask, seen = replace(world.order, generation=1), world.ask, []

    async def ask_late(peer, request):
        seen.append([*await world.list("Pod"), *await world.list("PersistentVolume")])
        if len(seen) < 3:
            raise TransportError("no answer")
        return await ask(peer, request)

    monkeypatch.setattr(world.parts, "ask", ask_late)
    await world.direct()
    assert not any(seen)
    assert await world.outcome() == (NEW.node, "done", "last")


@pytest.mark.parametrize(("generation", "is_stranded"), [(1, True), (2, False)])
async def test_a_lost_target_strands_the_volume_only_if_the_cluster_was_restored_since(world, generation, is_stranded):
    world.order, world.failing = replace(world.order, generation=generation), "stage"
    world.parts.host.identity, world.parts.host.is_alive = identity(1), lambda peer: False
    await world.direct()
    [volume] = await find_volumes(world, [OLD])
    assert (volume.node, volume.is_stranded) == (OLD.node, is_stranded)


async def test_a_repeated_move_does_not_wait_for_the_node_of_a_removed_machine(world):
    world.order = replace(world.order, generation=1, node="removed")
    world.parts.me, world.parts.host.identity = OLD.peer, identity(1)
    world.parts.host.is_member = lambda peer: peer == OLD.peer
    await asyncio.wait_for(world.direct(), director.PATIENCE / 2)
    [volume] = await find_volumes(world, [OLD])
    assert volume.is_stranded
