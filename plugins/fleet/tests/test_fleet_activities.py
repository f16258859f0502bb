"""Which rollouts and restores are in progress, and whether they advance."""

import asyncio
from dataclasses import replace

import pytest
from kairos_fleet.job import FleetJob
from kairos_fleet.restore.activities import restore_activity
from kairos_fleet.restore.job import RestoreJob
from kairos_fleet.restore_requests import TOPIC, Operation, Progress, Request, Task
from kairos_fleet.rollout import state
from kairos_fleet.rollout.activities import rollout_activities
from kairos_fleet.rollout.order import Mode, Order, key_of
from kairos_fleet.rollout.state import Step
from kairos_fleet.rollout.view import View
from kairos_fleet.settings import BackupSettings, FleetSettings

from kairos_core import ClusterInfo, Member, PeerId
from kairos_testing.jobs import FakeJobHost, running

MASTER = PeerId(b"\1" * 32)
WORKER = PeerId(b"\2" * 32)
BOTH = (MASTER, WORKER)


@pytest.mark.parametrize(
    ("mode", "step", "alive", "expected"),
    [
        (Mode.RUNNING, Step.PREPARED, BOTH, ["running"]),
        (Mode.RUNNING, Step.PREPARED, [WORKER], ["waiting"]),
        (Mode.PAUSED, Step.PREPARED, BOTH, ["paused"]),
        (Mode.RUNNING, Step.DONE, BOTH, []),
        (Mode.RUNNING, Step.PREPARED, [MASTER], ["waiting"]),
        (Mode.PAUSED, Step.PREPARED, [MASTER], ["paused"]),
        (Mode.ABORTED, Step.PREPARED, [MASTER], []),
        (Mode.ABORTED, Step.PREPARED, BOTH, []),
        (Mode.ABORTED, Step.APPLYING, BOTH, ["running"]),
        (Mode.ABORTED, Step.APPLYING, [MASTER], []),
    ],
)
def test_a_rollout_is_listed_until_no_machine_changes(mode, step, alive, expected):
    order = Order(kind="restart", id="1", title="Reboot", time=1, batches=(key_of(WORKER),), mode=mode)
    view = View(
        me=MASTER,
        orders={"restart": order},
        names={MASTER: "master", WORKER: "worker"},
        alive=frozenset(alive),
        masters=frozenset({MASTER}),
        states={WORKER: state.State(progress={"restart": state.Progress("1", 1, step)})},
    )
    found = list(rollout_activities(view))
    assert [each.state for each in found] == expected
    assert all(each.machines == (WORKER,) for each in found)


BEFORE = ClusterInfo(id="c", generation=1, masters=frozenset({MASTER}))
RESTORED = ClusterInfo(id="c", generation=2, masters=frozenset({WORKER}), origin="r")
GROWN = ClusterInfo(id="c", generation=2, masters=frozenset(BOTH))
STAGE = Request(id="r", task=Task.STAGE, node=str(WORKER), generation=1)
MOVE = replace(STAGE, operation=Operation.MOVE_MASTER)
GROW = Request(id="g", task=Task.PREPARE_GROWTH, node=str(MASTER), generation=1, operation=Operation.GROW)
WORKING = Progress(request="r", state="working")


@pytest.mark.parametrize(
    ("cluster", "sent", "progress", "is_alive", "expected"),
    [
        (BEFORE, STAGE, WORKING, True, ("restore", "running")),
        (BEFORE, STAGE, WORKING, False, ("restore", "waiting")),
        (BEFORE, MOVE, WORKING, True, ("move-master", "running")),
        (BEFORE, replace(STAGE, is_test=True), WORKING, True, ("backup-test", "running")),
        (BEFORE, STAGE, replace(WORKING, state="done"), True, None),  # its command has died
        (replace(BEFORE, is_paused=True), None, Progress(), True, ("move-master", "waiting")),
        (RESTORED, STAGE, Progress(), True, ("restore", "running")),
        (RESTORED, STAGE, Progress(generation=2, is_starting=True), False, ("restore", "waiting")),
        (RESTORED, STAGE, Progress(generation=2, is_ready=False), False, None),  # an outage after the restore
        (GROWN, GROW, Progress(), True, ("grow", "running")),
        (GROWN, GROW, Progress(generation=2), True, None),
    ],
)
def test_a_change_of_masters_is_listed_until_they_have_been_ready(cluster, sent, progress, is_alive, expected):
    members = {MASTER: Member(MASTER), WORKER: Member(WORKER, alive=is_alive)}
    parsed = sent and Request.from_json(sent.to_json())
    found = restore_activity(cluster, parsed, members, {MASTER: Progress(generation=2), WORKER: progress})
    assert (found and (found.kind, found.state)) == expected


def test_a_master_that_has_been_offline_for_a_day_does_not_revive_its_addition():
    assert restore_activity(GROWN, GROW, {MASTER: Member(MASTER)}, {MASTER: Progress(generation=2)}) is None


@pytest.mark.parametrize(("entry", "is_starting"), [(None, False), ({"generation": 1}, True)], ids=["expired", "kept"])
async def test_a_master_that_boots_after_a_day_does_not_revive_its_restore(tmp_path, entry, is_starting):
    host = FakeJobHost(tmp_path)
    host.cluster = replace(RESTORED, masters=frozenset({host.me.peer}), has_data=True)
    host.publish(TOPIC, entry)
    async with running(RestoreJob(), host):
        await host.wait_until(lambda: host.published(TOPIC).get(host.me.peer, {}).get("generation") == 2)
        assert host.published(TOPIC)[host.me.peer]["is_starting"] is is_starting


async def test_a_bridge_lists_a_rollout_before_its_job_has_noticed_the_cluster(tmp_path):
    order = Order(kind="restart", id="1", title="Reboot", time=1, batches=(key_of(MASTER),))

    class Bridge(FakeJobHost):
        def signed_values(self, prefix):
            return {"restart": order.to_json()} if prefix.startswith("rollout/") else {}

    host = Bridge(tmp_path)
    host.others = [Member(MASTER, "master", "kairos")]
    host.topics["peers"] = {MASTER: {"kind": "node"}}
    job = FleetJob(FleetSettings(), BackupSettings())
    async with running(job, host):
        await asyncio.sleep(0)
        assert not job.activities()
        host.cluster = BEFORE
        assert [each.title for each in job.activities()] == ["Rollout 'Reboot'"]
