"""The rollout driver on machines that are offline, restart, fail or hang."""

import asyncio
import json
import re
import threading
import time
from types import SimpleNamespace

import pytest
from kairos_fleet.rollout import driver
from kairos_fleet.rollout.kinds import Actions
from kairos_fleet.rollout.rules import Work
from kairos_fleet.rollout.state import TOPIC

from kairos_core import EngineState
from kairos_sdk.blobs.store import Blob
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.errors import OperationError
from plugins.fleet.tests.rollout.fake_cluster import state_of
from tests.virtual_clock import virtual_clock


async def test_a_worker_that_was_offline_during_two_rollouts_applies_only_the_last_one(cluster):
    await cluster.nodes[3].stop()
    assert (await cluster.start(2), await cluster.start(3)) == ("", "")
    await cluster.nodes[3].start()
    await cluster.until(lambda: cluster.versions() == [3] * 4)
    assert cluster.log.count("w2") == 1


@pytest.mark.parametrize(
    ("accepts", "excuse"),
    [
        ((), "follows no rollouts: its agent is still starting"),
        (("restart",), "does not accept orders of the kind settings"),
    ],
    ids=["older agent", "refusal"],
)
async def test_a_machine_that_does_not_accept_a_rollout_is_named_before_any_change(cluster, capsys, accepts, excuse):
    def restrict(node):
        entries = cluster.network.topics["fleet-inventory"]
        entries[node.peer] = {**entries[node.peer], "accepts": list(accepts)}

    for node in cluster.nodes:
        await node.stop()  # a running node would publish its inventory again
    restrict(cluster.nodes[3])
    assert await cluster.start(wait=False) == ""
    assert f"w2 is left out: it {excuse}" in capsys.readouterr().err
    await cluster.rollout("abort")
    restrict(cluster.nodes[1])
    assert f"nothing was changed, because the master m2 {excuse}" in await cluster.start(masters_first=True)


def test_a_machine_rejects_a_kind_of_rollout_that_its_own_settings_refuse():
    with pytest.raises(OperationError, match=r"its p2p\.fleet\.refuse lists settings"):
        Actions(None, ("restart",)).of("settings")


async def test_a_machine_that_does_not_finish_preparing_halts_the_rollout(cluster, monkeypatch):
    cluster.nodes[3].action.prepare = lambda order: asyncio.Event().wait()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.nodes[0].fleet.rollouts.summaries()[0].message == "preparing w2")
    await cluster.rollout("pause")
    await cluster.until(lambda: not cluster.nodes[0].fleet.rollouts._tasks)
    with monkeypatch.context() as patch:
        patch.setattr(driver, "PREPARE_TIMEOUT", 0.01)
        assert "halted: w2: not prepared after" in await cluster.rollout("resume")
    assert cluster.log == []
    assert "The rollout is complete" in await cluster.rollout("resume", "--skip", "w2")


async def test_a_download_may_outlast_the_time_for_a_preparation(cluster, monkeypatch):
    worker = cluster.nodes[3]
    arrived = asyncio.Event()
    worker.action.prepare = lambda order: worker.blobs.downloads.complete(Blob("0" * 64, 9), arrived.wait)
    await cluster.start(wait=False)
    rollouts = cluster.nodes[0].fleet.rollouts
    await cluster.until(lambda: rollouts.summaries()[0].message == "preparing w2")
    await cluster.rollout("pause")
    monkeypatch.setattr(driver, "PREPARE_TIMEOUT", 1)
    with virtual_clock(), pytest.raises(TimeoutError):
        await asyncio.wait_for(rollouts._wait_for_preparation(rollouts.orders()["settings"]), 3)


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (OperationError(""), "the step apply failed with OperationError"),
        (KeyError("secret"), "the step apply failed with KeyError"),
        (asyncio.CancelledError(), "the step apply was interrupted"),
        (OperationError("no answer from\nhttps://user:secret@mirror"), "no answer from https://***@mirror"),
    ],
)
async def test_every_kind_of_error_halts_the_rollout_and_publishes_no_secret(cluster, error, reason):
    cluster.nodes[0].action.error = error
    assert f"halted: m1: {reason}" in await asyncio.wait_for(cluster.start(), 60)
    assert cluster.log == ["m1", "m1 back"]
    assert "secret" not in str(cluster.network.topics[TOPIC])


def block_saving(node):
    (obstacle := node.fleet.directory / ".rollout.json.replaced").mkdir(parents=True)
    return obstacle


def cannot_save(node):
    return any(each.message.startswith("cannot write") for each in node.fleet.rollouts.examine())


@pytest.mark.parametrize("at", [0, 3], ids=["master", "worker"])
async def test_a_machine_that_cannot_save_its_state_halts_the_rollout_before_any_change(cluster, at):
    node = cluster.nodes[at]
    obstacle = block_saving(node)
    assert f"halted: {node.me.name}: cannot write" in await cluster.start()
    assert cannot_save(node)
    assert not node.task.done()
    obstacle.rmdir()
    await cluster.until(lambda: not cannot_save(node))
    assert (cluster.rollout_status(), cluster.log) == ("halted", [])
    assert "The rollout is complete" in await cluster.rollout("resume")


async def test_a_worker_whose_disk_fills_up_before_its_turn_halts_the_rollout(cluster):
    (gate := cluster.nodes[0].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.log)
    block_saving(cluster.nodes[2])
    gate.set()
    await cluster.until(lambda: cluster.rollout_status() == "halted")
    assert "w1: cannot write" in cluster.findings()[0].message
    assert (cluster.log, cluster.cordoned) == (["m1", "m2"], set())


async def test_a_change_is_not_repeated_if_its_result_cannot_be_saved_immediately(cluster):
    worker = cluster.nodes[2]
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    obstacle = block_saving(worker)
    worker.action.gate.set()
    await cluster.until(lambda: cannot_save(worker))
    obstacle.rmdir()
    await cluster.until(lambda: cluster.rollout_status() == "complete")
    assert cluster.log == ["m1", "m2", "w1", "w2"]


async def test_a_failed_save_delays_a_turn_by_five_seconds(network):
    with virtual_clock():
        [master] = await network.with_master()
        obstacle = block_saving(master)
        asyncio.get_running_loop().call_later(1, obstacle.rmdir)
        began = time.monotonic()
        async with asyncio.timeout(60), master.fleet.rollouts.local_turn():
            assert time.monotonic() - began == pytest.approx(5, abs=0.1)
            assert not cannot_save(master)


@pytest.mark.parametrize("damage", [{}, {"ticket": -1}], ids=["intact", "damaged"])
async def test_a_machine_that_restarts_during_its_rollout_step_finishes_the_step(cluster, damage):
    worker = cluster.nodes[2]
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await worker.stop()
    file = worker.fleet.directory / "rollout.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | damage))
    worker.action.gate.set()
    await worker.start()
    await cluster.until(lambda: cluster.versions() == [2] * 4 and not cluster.cordoned)
    assert cluster.log == ["m1", "m2", "w1", "w1", "w2"]


async def test_a_worker_that_times_out_halts_the_rollout_and_is_uncordoned(cluster, monkeypatch):
    monkeypatch.setattr(driver, "TURN_TIMEOUT", 0.05)
    cluster.nodes[2].action.gate.clear()
    assert "halted: w1: no result" in await cluster.start()
    assert cluster.cordoned == set()


async def test_a_machine_publishes_its_ledger_entry_again_when_the_entry_is_lost(cluster):
    await cluster.start()
    worker = cluster.nodes[3]
    worker.publish(TOPIC, None)
    await cluster.until(lambda: state_of(worker))
    assert state_of(worker).progress["settings"].step == "done"


async def test_a_machine_must_acquire_the_restart_lock_again_for_a_second_restart(cluster):
    first = cluster.nodes[0]
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        ticket = state_of(first).ticket
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        assert state_of(first).ticket > ticket


async def test_a_master_that_has_only_just_become_unready_does_not_count_as_down(cluster, monkeypatch):
    master, later = cluster.nodes[0], SimpleNamespace(monotonic=lambda: time.monotonic() + 3600)
    monkeypatch.setattr(driver, "time", later)
    master.wake()
    await cluster.until(lambda: not master.fleet.rollouts.view().is_down)
    master.engine_state = EngineState.STARTING
    await cluster.start(wait=False)
    await cluster.until(lambda: state_of(master))
    assert not master.fleet.rollouts.view().is_down


async def test_the_rollout_driver_handles_each_ledger_change_before_waiting_for_another(cluster):
    """The host pauses in proportion to the time between a change and the request for the next one."""
    await cluster.start()
    node, events, changed = cluster.nodes[3], [], asyncio.Event()
    await node.stop()

    async def changes():
        await changed.wait()
        events.clear()
        yield
        events.append("next change")

    node.changes, node.announce_maintenance = changes, lambda _: events.append("handled")
    node.task = asyncio.create_task(node.fleet.rollouts.run())
    changed.set()
    await cluster.until(lambda: "next change" in events)
    assert events[0] == "handled"


async def test_a_worker_announces_maintenance_while_a_rollout_changes_it(cluster):
    worker, announced = cluster.nodes[2], [False]
    worker.announce_maintenance = announced.append
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    assert announced[-1]
    worker.action.gate.set()
    await cluster.until(lambda: not announced[-1])


async def test_the_code_of_a_rollout_is_not_imported_on_the_event_loop(cluster, monkeypatch):
    threads = set()
    monkeypatch.setattr("kairos_fleet.rollout.kinds.import_module", lambda _: threads.add(threading.current_thread()))
    assert await cluster.start() == ""
    assert threads
    assert threading.current_thread() not in threads


@pytest.mark.parametrize("command", ["abort", "resume --skip w1"])
async def test_abort_and_skip_end_the_wait_for_a_worker_that_is_lost_in_its_turn(cluster, command):
    cluster.nodes[2].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await cluster.nodes[2].stop()
    assert "If it stays offline, go on without it: kairos rollout resume --skip w1" in await cluster.rollout("status")
    await cluster.rollout(*command.split())
    await cluster.until(lambda: not cluster.cordoned)
    assert await cluster.start(3) == ""
    assert cluster.versions() == [3, 3, 1, 3]


@pytest.mark.parametrize("at", [1, 2], ids=["master", "worker"])
async def test_a_machine_whose_change_hangs_goes_back_when_it_is_skipped(cluster, at):
    name = cluster.nodes[at].me.name
    cluster.nodes[at].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: name in cluster.log)
    assert "The rollout is complete" in await cluster.rollout("resume", "--skip", name)
    assert f"{name} back" in cluster.log
    assert (cluster.versions().count(2), cluster.cordoned) == (3, set())


@pytest.fixture
async def stuck(monkeypatch):
    """A function that blocks in a thread, and so does not end when it is cancelled. It counts its calls."""
    monkeypatch.setattr(driver, "STOP_TIMEOUT", 0.01)
    release = threading.Event()

    async def block(*_):
        block.calls += 1
        await finish_in_thread(release.wait)

    block.calls = 0
    yield block
    release.set()


@pytest.mark.parametrize("step", ["prepare", "backup", "drain"])
async def test_an_abort_ends_a_step_that_cannot_be_cancelled(cluster, stuck, step):
    with pytest.MonkeyPatch.context() as patch:
        for node in cluster.nodes[:2]:
            patch.setattr(
                *{"prepare": (node.action, "prepare"), "backup": (node.backups, "create")}.get(
                    step, (cluster, "drain_labelled")
                ),
                stuck,
            )
        await cluster.start(wait=False, needs_backup=step == "backup")
        await cluster.until(lambda: stuck.calls)
        await cluster.rollout("abort")
    assert await cluster.start(3) == ""


async def test_a_master_whose_change_never_ends_goes_back_and_halts_the_rollout(cluster, stuck, monkeypatch):
    monkeypatch.setitem(driver.STEP_TIMEOUTS, Work.APPLY, 0.05)
    cluster.nodes[0].action.apply = stuck
    assert "halted: m1: the step apply has not ended" in await cluster.start()
    assert cluster.log == ["m1 back"]


async def test_an_offline_master_halts_the_rollout_and_only_workers_can_go_on_without_it(cluster, monkeypatch):
    monkeypatch.setattr(driver, "MASTER_TIMEOUT", 0.05)
    await cluster.nodes[1].stop()
    assert "halted: m2: this master has been offline or not ready" in await cluster.start()
    [advice] = re.findall("workers: kairos rollout (.*)", await cluster.rollout("resume", "--skip", "m2"))
    assert "The rollout is complete" in await cluster.rollout(*advice.split())
    assert cluster.log == ["w1", "w2"]


async def test_an_abort_ends_and_uncordons_the_turn_of_a_master_that_is_lost(cluster):
    cluster.nodes[1].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "m2" in cluster.log)
    await cluster.nodes[1].stop()
    await cluster.rollout("abort")
    assert cluster.rollout_status() == "aborted"
    await cluster.until(lambda: not cluster.cordoned)


async def test_a_file_comes_from_a_member_that_is_still_preparing(cluster, monkeypatch):
    monkeypatch.setattr("kairos_sdk.blobs.transfer.SITE_PATIENCE", 0)

    async def prepare_slowly(order):
        await asyncio.Event().wait()

    for node in cluster.nodes:
        node.action.prepare = prepare_slowly
    assert await cluster.start(wait=False) == ""
    master, rollouts = cluster.nodes[0], [node.fleet.rollouts for node in cluster.nodes[1:]]
    order = master.fleet.rollouts.orders()["settings"]
    assert not order.source

    for number, each in enumerate(rollouts):  # the hash decides which member of a site fetches first
        content = f"release {number}".encode()
        assert (await each.fetch(order, master.put(content))).read_bytes() == content
    with pytest.raises(OperationError, match="cannot fetch the file 00000000: no member has it"):
        await rollouts[0].fetch(order, Blob("0" * 64, 1))
