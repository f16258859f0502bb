"""A move is cancelled or fails, and the cluster may be restored afterwards."""

import asyncio
import itertools
import os
import time
from dataclasses import replace

import pytest
from kairos_volumes import orders
from kairos_volumes.claims import MACHINES, annotations_of
from kairos_volumes.places import Place, place_of
from kairos_volumes.restore import director, target
from kairos_volumes.volume import Volume

from kairos_core import TransportError
from plugins.volumes.tests.moving import FIRST, MOVED, NAMES, NEW, OLD, UNCHANGED, PowerCut, World
from plugins.volumes.tests.records import identity

CANCELLED = (OLD.node, orders.CANCELLED, "stale")


@pytest.fixture
async def world(tmp_path, monkeypatch):
    return await World(tmp_path, monkeypatch).start()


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


async def test_the_sweep_deletes_abandoned_files_although_a_power_cut_has_damaged_another_restore(world):
    await world._restore_files(world.orders["wal"], FIRST, [])
    await world.target._save("wal", state=target.STAGING, path=world.orders["wal"].path)
    (world.directory / "target/db.json").write_bytes(bytes(40))
    long_ago = time.time() - target.KEEP_UNFINISHED
    for file in world.directory.glob("target/*.json"):
        os.utime(file, (long_ago, long_ago))
    await world.target.expire()
    assert not list(world.directory.glob(".kairos-*"))
