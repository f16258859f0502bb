"""A master directs a real target through a move of two claims, and is interrupted. Kubernetes and restic are fakes."""

import asyncio
import itertools
import os
import shutil
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_volumes import orders, steps
from kairos_volumes.claims import MACHINES, RESTORE, annotations_of
from kairos_volumes.places import Place, place_of
from kairos_volumes.restore import director, switch, target
from kairos_volumes.restore.director import Director
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.restore.saved_volumes import is_current, saved_volume
from kairos_volumes.restore.target import Target
from kairos_volumes.volume import Volume

from kairos_core import EngineError, Member, TransportError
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
        host = SimpleNamespace(members=lambda: [OLD, NEW], cluster=SimpleNamespace(generation=2), identity=identity(2))
        host.is_alive = host.is_member = lambda peer: True
        self.parts = SimpleNamespace(
            host=host, me=NEW.peer, directory=directory, ask=self.ask, name_of=str, require_master=lambda peer: None
        )
        self.target = Target(self.parts)
        monkeypatch.setattr(self.target, "_restore_files", self._restore_files)
        monkeypatch.setattr(orders, "restores", lambda host: self.orders)
        monkeypatch.setattr(orders, "cancellations", lambda host: self.cancelled)
        monkeypatch.setattr(steps, "writers", lambda directory: set())
        monkeypatch.setattr(director, "PAUSE", 0)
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
            assert await world.known_volumes() == set(NAMES), "the next master must find the volumes"
            world.target._steps = steps.Steps()
            await world.direct()
        is_last = next(world.steps) <= step
        assert await world.outcomes() == {MOVED}, step
        assert (tmp_path / f"{step}/db.replaced-db/data").read_text() == "stale"
        assert len({each.id for each in world.last_backups[-2:]}) == 1
        if is_last:
            break
    assert step > 40


@pytest.mark.parametrize(("request_name", "pods"), [("check", 1), ("stage", 1), ("last_backup", 0)])
@pytest.mark.parametrize("claim", NAMES)
async def test_after_a_failure_of_one_claim_all_are_as_before(world, request_name, claim, pods):
    world.failing = [(request_name, claim)]
    await world.direct()
    assert await world.outcomes() == {UNCHANGED}
    assert len(await world.list("Pod")) == pods


async def test_a_pod_that_still_writes_to_one_claim_stops_all_swaps(world, monkeypatch, tmp_path):
    monkeypatch.setattr(steps, "writers", lambda directory: {tmp_path / "pod"} if directory.name == "wal" else set())
    monkeypatch.setattr(steps, "STOP_TIME", -1)
    await world.direct()
    assert await world.outcomes() == {UNCHANGED}


async def test_an_old_order_is_not_begun(world):
    world.change(time=int(time.time()) - 2 * orders.VALID)
    await world.direct()
    assert await world.outcomes() == {UNCHANGED}


async def test_a_group_whose_other_order_never_arrives_is_not_begun(world, monkeypatch):
    monkeypatch.setattr(director, "PATIENCE", 0)
    del world.orders["wal"]
    await world.direct()
    assert await world.outcome("db") == UNCHANGED


async def test_a_second_master_cannot_stage_the_first_backup_over_the_last(world):
    for record in (FIRST, signed_record(time=2, order="db"), FIRST):
        await world.target.on_stage(OLD.peer, {"order": "db", "record": record.to_json(), "sources": []})
    await world.target.on_swap(OLD.peer, {"order": "db"})
    assert (world.directory / "db/data").read_text() == "last"


async def test_a_backup_that_the_operator_has_not_ordered_is_refused(world):
    with pytest.raises(OperationError, match="has not ordered"):
        await world.target.on_stage(OLD.peer, {"order": "db", "record": signed_record(3, order="db").to_json()})


async def test_the_last_backup_is_taken_again_if_gitops_has_let_a_pod_start(world):
    async def heal(request):
        if request["request"] == "last_backup" and not await world.get("PersistentVolume", "", "db"):
            await world.create(world.manifests["db"])
            await world.start_pod()

    world.on_request = heal
    await world.direct()
    assert await world.outcomes() == {MOVED}
    assert [each.order for each in world.last_backups] == [*NAMES, *NAMES]


async def test_a_move_gives_up_if_gitops_keeps_replacing_the_volume(world):
    async def force(request):
        if request["request"] == "last_backup":
            if present := await world.get("PersistentVolume", "", "db"):
                await world.patch("PersistentVolume", "", "db", {"metadata": {"finalizers": None}})
                world._answer("DELETE", f"/api/v1/persistentvolumes/{present['metadata']['name']}")
            await world.create(world.manifests["db"])

    world.on_request = force
    await world.direct()
    assert await world.outcomes() == {UNCHANGED}


async def test_a_pod_whose_template_names_its_node_does_not_hold_up_a_restore(world, monkeypatch):
    remove = world.remove

    async def remove_and_replace(item, **options):
        await remove(item, **options)
        if item["kind"] == "Pod":
            await world.start_pod("Pending")

    monkeypatch.setattr(world, "remove", remove_and_replace)
    await world.direct()
    assert await world.outcomes() == {MOVED}


async def test_a_claim_without_a_backup_is_created_empty_or_keeps_its_files(world):
    world.change(action=orders.KEEP, record={}, is_move=False)
    (world.directory / "wal/data").unlink()
    (world.directory / "wal").rmdir()
    await world.direct()
    assert await world.outcome("db") == (NEW.node, "done", "stale")
    assert ((world.directory / "wal").stat().st_mode & 0o777, os.listdir(world.directory / "wal")) == (0o777, [])
    assert {node for each in world.usable() for node in nodes_of(each)} == {NEW.node}


@pytest.mark.parametrize(("age", "outcome"), [(0, "done"), (60, orders.WOULD_LEAVE)])
async def test_a_restore_elsewhere_stops_if_the_present_node_has_newer_data(world, monkeypatch, age, outcome):
    monkeypatch.setattr(target, "has_files", lambda directory: False)  # the test has one directory for both machines
    for name in NAMES:
        os.utime(world.directory / name / "data", (1, 1))  # as after `cp -p`
    world.change(
        action=orders.CHECK,
        is_move=False,
        record=signed_record(time=1 << 34, read_ms=int((time.time() + 0.01 - age) * 1000)).to_json(),
    )
    await world.direct()
    assert {word for _, word, _ in await world.outcomes()} == {outcome}
    said = annotations_of(await world.get("PersistentVolume", "", "db"))[RESTORE]
    assert said.count("newer than the backup") == (len(NAMES) if age else 0)


async def test_one_claim_does_not_keep_its_files_while_another_of_the_same_freeze_is_restored(world):
    world.change(action=orders.KEEP, is_move=False)
    world.volume_of = lambda uid: Volume(claim=uid, uid=uid, name="", freeze_group="default/db")
    (world.directory / "wal/data").write_text("")
    world.parts.host.is_alive = lambda peer: False
    await world.direct()
    assert {word for _, word, _ in await world.outcomes()} == {"failed"}
    assert "--keep-existing --only" in annotations_of(await world.get("PersistentVolume", "", "db"))[RESTORE]


async def test_a_target_of_the_last_release_restores_without_the_check(world):
    async def refuse(request):
        if request["request"] == "check":
            raise OperationError("the Kairos version on this machine does not know the request. Upgrade Kairos")

    world.change(action=orders.CHECK)
    world.on_request = refuse
    await world.direct()
    assert await world.outcomes() == {MOVED}


async def test_a_restore_of_the_cluster_does_not_repeat_a_move_over_newer_data(world):
    before = world.store.copy()["records"]
    await world.direct()
    (world.directory / "db/data").write_text("newer")
    with world.store.records() as records:
        records.update(before)
    await world.direct()
    assert await world.outcome("db") == (NEW.node, "done", "newer")


async def test_after_a_restore_of_the_cluster_no_pod_runs_while_the_target_is_absent(world):
    world.change(generation=1)
    seen = []

    async def answer_late(request):
        seen.append([*await world.list("Pod"), *world.usable()])
        if len(seen) < 3:
            raise TransportError("no answer")

    world.on_request = answer_late
    await world.direct()
    assert not any(seen)
    assert await world.outcomes() == {MOVED}


@pytest.mark.parametrize(("generation", "owner"), [(1, NEW), (2, OLD)], ids=["restored", "not restored"])
async def test_a_lost_target_strands_the_volume_only_if_the_cluster_was_restored_since(world, generation, owner):
    world.change(generation=generation)
    world.failing = ["stage"]
    world.parts.host.identity, world.parts.host.is_alive = identity(1), lambda peer: False
    await world.direct()
    assert (await world.outcomes(), await world.owner()) == ({UNCHANGED}, str(owner.peer))


async def test_a_repeated_move_does_not_wait_for_the_node_of_a_removed_machine(world):
    world.change(generation=1, node="removed")
    world.parts.me, world.parts.host.identity = OLD.peer, identity(1)
    world.parts.host.is_member = lambda peer: peer == OLD.peer
    await asyncio.wait_for(world.direct(), director.PATIENCE / 2)
    assert (await world.outcomes(), await world.owner()) == ({UNCHANGED}, str(NEW.peer))


async def test_a_move_stops_no_pod_if_another_one_has_taken_the_volume_from_its_source(world):
    volume = await world.get("PersistentVolume", "", "db")
    annotations = volume["metadata"]["annotations"] | {MACHINES: str(identity(3).peer_id)}
    await world._request("PATCH", "/api/v1/persistentvolumes/db", {"metadata": {"annotations": annotations}})
    await world.direct()
    assert (await world.outcomes(), len(await world.list("Pod")), world.last_backups) == ({UNCHANGED}, 1, [])
    assert "another command has moved it" in annotations_of(await world.get("PersistentVolume", "", "db"))[RESTORE]


async def test_a_move_names_the_removal_of_a_machine_as_its_reason(world):
    async def fail(request):
        raise TransportError("no address")

    world.on_request = fail
    world.parts.me = OLD.peer
    world.parts.host.is_member = lambda peer: False
    await world.direct()
    assert annotations_of(await world.get("PersistentVolume", "", "db"))[RESTORE].endswith("has left the cluster")


CANCELLED = (OLD.node, orders.CANCELLED, "stale")


async def test_a_cancellation_at_each_step_leaves_all_claims_on_one_node(tmp_path, monkeypatch):
    results = []
    for step in itertools.count():
        world = await World(tmp_path / str(step), monkeypatch).start()

        def cancel_when_due(world=world, step=step):
            if next(world.steps) == step:
                world.cancelled.add("wal")

        world._count = cancel_when_due
        await world.direct()
        if not world.cancelled:
            break
        [outcome] = await world.outcomes()
        assert len(world.usable()) == len(NAMES)
        results.append(outcome)
    in_time = results.count(CANCELLED)
    assert results == [CANCELLED] * in_time + [MOVED] * (len(results) - in_time)
    assert 20 < in_time < len(results)


@pytest.mark.parametrize("silent", ["stage", "last_backup"], ids=["the new node", "the old node"])
async def test_a_move_can_be_cancelled_while_a_machine_does_not_answer(world, silent):
    async def cancel_and_fail(request):
        if request["request"] == silent:
            world.cancelled.add("db")
            raise TransportError("no answer")

    world.on_request = cancel_and_fail
    await asyncio.wait_for(world.direct(), director.PATIENCE / 2)
    assert await world.outcomes() == {CANCELLED}


@pytest.mark.parametrize(("last", "outcome"), [("last_backup", CANCELLED), ("swap", MOVED)])
async def test_the_next_master_obeys_a_cancellation_only_before_the_swap(world, last, outcome):
    async def cut_power(request):
        if request["request"] == last and not world.cancelled:
            world.cancelled.add("db")
            raise PowerCut

    world.on_request = cut_power
    with pytest.raises(PowerCut):
        await world.direct()
    await world.direct()
    assert await world.outcomes() == {outcome}


@pytest.mark.parametrize("is_in_time", [True, False])
async def test_after_a_restore_of_the_cluster_a_cancellation_has_the_effect_that_it_had(world, is_in_time):
    before = world.store.copy()["records"]
    if is_in_time:
        world.cancelled.add("db")
    await world.direct()
    world.cancelled.add("db")
    world.change(generation=1)
    with world.store.records() as records:
        records.update(before)
    await world.direct()
    assert await world.outcomes() == {CANCELLED if is_in_time else MOVED}


BETWEEN = Place(machines=f"{identity(3).peer_id},{OLD.peer}", node="node-3")
"""The place to which the volumes have moved after the cluster's backup, and before the order."""


@pytest.mark.parametrize("ending", ["cancelled", "failed", "expired"])
async def test_a_restore_of_the_cluster_keeps_a_move_that_a_fruitless_order_has_followed(world, ending):
    world.change(generation=1, place=BETWEEN.to_json())
    if ending == "cancelled":
        world.cancelled.add("db")
    elif ending == "failed":
        world.failing = ["stage"]
    else:
        world.change(time=int(time.time()) - 2 * orders.VALID)
    await world.direct()
    assert {node for node, _, _ in await world.outcomes()} == {BETWEEN.node}
    assert (await world.owner(), await world.list("Pod")) == (BETWEEN.owner, [])


async def test_a_restore_of_the_cluster_keeps_the_owners_since_its_backup(world):
    world.change(generation=1, place=BETWEEN.to_json())
    await world.direct()
    assert await world.outcomes() == {MOVED}
    assert annotations_of(await world.get("PersistentVolume", "", "db"))[MACHINES] == f"{NEW.peer},{BETWEEN.machines}"


async def test_the_place_in_an_order_counts_only_after_a_restore_of_the_cluster(world):
    world.change(generation=2, place=BETWEEN.to_json())
    world.failing = ["stage"]
    await world.direct()
    assert (await world.outcomes(), await world.owner()) == ({UNCHANGED}, str(OLD.peer))


async def test_a_failed_order_that_has_replaced_a_repeated_one_strands_the_volume(world):
    repeated = replace(world.orders["db"], id="old", target=str(identity(4).peer_id), place=BETWEEN.to_json())
    stale = Volume(claim="default/db", uid=repeated.uid, name="db", node=OLD.node, machines=str(OLD.peer))
    world.change(generation=2, is_move=False, place=place_of(stale, replace(repeated, generation=1), 2).to_json())
    world.failing = ["stage"]
    await world.direct()
    assert ({node for node, _, _ in await world.outcomes()}, await world.owner()) == ({BETWEEN.node}, repeated.target)


async def test_a_cancellation_does_not_apply_to_a_later_move(world):
    world.cancelled.add("earlier")
    await world.direct()
    assert await world.outcomes() == {MOVED}


async def test_a_target_deletes_half_restored_files_of_a_cancelled_order_by_itself(world):
    for name, state in zip(NAMES, (target.STAGING, target.STAGED), strict=True):
        await world._restore_files(world.orders[name], FIRST, [])
        await world.target._save(name, state=state, path=world.orders[name].path)
    world.cancelled.add("db")
    await world.target._abort_cancelled()
    assert [each.name for each in world.directory.glob(".kairos-*")] == [".kairos-restore-wal"], "a swap may need it"


async def test_a_cancelled_move_returns_the_volumes_only_after_the_deleted_pod_has_stopped(world, monkeypatch):
    remove = world.remove
    list_objects = world.list
    usable_meanwhile = []

    async def delete_slowly(item, **options):
        if item["kind"] != "Pod":
            return await remove(item, **options)
        world.cancelled.add("db")
        return await world.patch("Pod", "default", "db", {"metadata": {"deletionTimestamp": "2999-01-01T00:00:00Z"}})

    async def stop_after_some_checks(kind, **options):
        if kind == "Pod" and world.cancelled:
            usable_meanwhile.append(world.usable())
            if len(usable_meanwhile) == 5:
                await remove(await world.get("Pod", "default", "db"))
        return await list_objects(kind, **options)

    monkeypatch.setattr(world, "remove", delete_slowly)
    monkeypatch.setattr(world, "list", stop_after_some_checks)
    await world.direct()
    assert usable_meanwhile == [[]] * 5
    assert await world.outcomes() == {CANCELLED}


async def test_a_new_order_finishes_the_volumes_that_a_lost_order_has_withdrawn(world):
    async def cut_power(request):
        if request["request"] == "last_backup":
            raise PowerCut

    answer = world.on_request
    world.on_request = cut_power
    with pytest.raises(PowerCut):
        await world.direct()
    assert not world.usable()
    world.on_request = answer
    world.target._steps = steps.Steps()
    for staged in world.directory.glob(".kairos-*"):  # the first target was lost with its order
        shutil.rmtree(staged)
    group = tuple(f"new-{name}" for name in NAMES)
    world.orders = {
        f"new-{name}": replace(order, id=f"new-{name}", group=group, is_move=False)
        for name, order in world.orders.items()
    }
    await world.direct()
    assert {outcome[:2] for outcome in await world.outcomes()} == {(NEW.node, "done")}
