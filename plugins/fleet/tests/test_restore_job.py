"""The node's part of a restore: which requests it accepts, and what a failed preparation leaves behind."""

import asyncio
import os
import shutil
from base64 import b64encode
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_fleet.recovery.choices import (
    AbsentMasters,
    Cluster,
    Machine,
    absent_masters,
    choose_additional,
    choose_target,
    lost_masters,
)
from kairos_fleet.restore.job import RestoreJob
from kairos_fleet.restore.tasks import carry_out
from kairos_fleet.restore_requests import PREFIX, TOPIC, Progress, Request, Task
from kairos_fleet.staging import Staging

from kairos_core import ClusterInfo, ControlError, EngineError, EngineState, PeerId, Role, SecretStr, Snapshot
from kairos_core.crypto.seal import seal_for
from kairos_sdk.datastore.files import SPARE_SPACE
from kairos_testing.jobs import FakeJobHost, check_job, running

SNAPSHOT = Snapshot(engine="k3s", version="v1.33.0", kind="sqlite", cluster_uid="uid", node_name="a")
MASTER = PeerId(b"\1" * 32)


class Host(FakeJobHost):
    """A worker without an engine, in the first generation. `signed` has the values of the operator key."""

    cluster = ClusterInfo(id="c", generation=1, masters=frozenset((MASTER,)))
    operator: PeerId | None = PeerId(b"\2" * 32)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.signed: dict[str, object] = {}
        self.offered: asyncio.Future[str] = asyncio.Future()

    def signed_values(self, prefix):
        return self.signed

    def offer_snapshot(self, origin, directory, snapshot):
        if not self.offered.done():
            self.offered.set_result(origin)

    async def answer(self) -> Progress:
        async with asyncio.timeout(30):
            async for _ in self.changes():
                progress = Progress.from_json(self.published(TOPIC).get(self.me.peer, {}))
                if progress.state in ("done", "failed"):
                    break
        return progress


def request(name: str, generation: int = 1) -> dict[str, object]:
    return Request(id=name, task=Task.STAGE, node=str(FakeJobHost.me.peer), generation=generation).to_json()


async def test_the_restore_job_passes_the_conformance_check_for_jobs() -> None:
    await check_job(RestoreJob)


async def test_a_restore_request_must_be_signed_and_name_the_current_cluster_generation(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.stored[f"{PREFIX}c"], host.signed["c"] = request("unsigned"), request("replayed", generation=0)
    async with running(RestoreJob(), host):
        await asyncio.sleep(0.1)
        assert not host.published(TOPIC)
        host.signed["c"] = request("signed")
        host.wake()
        answer = await host.answer()
    assert (answer.request, answer.state) == ("signed", "failed")
    assert "cannot restore backups" in answer.message


@pytest.mark.parametrize("is_restarted", [False, True], ids=["while it runs", "while its agent is stopped"])
async def test_a_node_stops_reporting_work_whose_request_is_withdrawn(tmp_path, monkeypatch, is_restarted):
    async def never_end(request, host, staging, report):
        await asyncio.Future()

    async def until_state_is(state):
        async with asyncio.timeout(30):
            await host.wait_until(lambda: host.published(TOPIC).get(host.me.peer, {}).get("state") == state)

    monkeypatch.setattr("kairos_fleet.restore.tasks.carry_out", never_end)
    host = Host(tmp_path)
    host.signed["c"] = request("interrupted")
    async with running(RestoreJob(), host):
        await until_state_is("working")
        if not is_restarted:
            host.signed.clear()
            host.wake()
            await until_state_is("")
    host.signed.clear()
    async with running(RestoreJob(), host):
        await until_state_is("")


async def test_after_a_reboot_only_the_complete_snapshot_of_the_ordered_restore_is_kept(tmp_path: Path) -> None:
    staging = Staging(tmp_path)
    for origin in ("ordered", "withdrawn", "incomplete"):
        staging.directory(origin).mkdir()
    for origin in ("ordered", "withdrawn"):
        await staging.commit(origin, SNAPSHOT)
    host = Host(tmp_path)
    host.cluster = replace(host.cluster, generation=2, origin="ordered", masters=frozenset((host.me.peer,)))
    async with running(RestoreJob(), host):
        assert await host.offered == "ordered"
    assert [path.parent.name for path in tmp_path.glob("fleet/restore/*/snapshot.json")] == ["ordered"]
    assert not (tmp_path / "fleet/restore/incomplete").exists()


async def test_a_decrypted_backup_is_deleted_without_an_order_and_prepared_again_for_a_late_one(tmp_path, monkeypatch):
    async def stage(request, host, staging, report):
        staging.directory(request.id).mkdir()
        await staging.commit(request.id, SNAPSHOT)
        return ""

    monkeypatch.setattr("kairos_fleet.restore.tasks.carry_out", stage)
    monkeypatch.setattr("kairos_fleet.restore.job.ORDER_TIMEOUT", 0.01)
    host = Host(tmp_path)
    host.signed["c"] = request("late")
    async with running(RestoreJob(), host), asyncio.timeout(30):
        await host.answer()
        while (tmp_path / "fleet/restore/late").exists():  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        host.cluster = replace(host.cluster, generation=2, origin="late", masters=frozenset((host.me.peer,)))
        host.wake()
        assert await host.offered == "late"


async def test_a_failed_worker_restarts_kubernetes_only_after_a_restore(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("kairos_fleet.restore.rejoin.REJOIN_CHECK", 0)
    host, started = Host(tmp_path), asyncio.Event()

    async def start() -> None:
        started.set()

    service = SimpleNamespace(stop=lambda: asyncio.sleep(0), start=start)
    host.engine = SimpleNamespace(service=lambda: asyncio.sleep(0, service), datastore=lambda: None)
    host.me, host.engine_state = replace(host.me, role=Role.WORKER), EngineState.FAILED
    async with running(RestoreJob(), host), asyncio.timeout(30):
        host.signed["c"] = request("first")
        await host.answer()
        assert not started.is_set()
        host.cluster = replace(host.cluster, generation=2, origin="restored")
        host.wake()
        await started.wait()


@given(st.sampled_from(sorted(request("x"))), st.none() | st.integers() | st.text() | st.lists(st.integers()))
def test_malformed_restore_messages_cause_no_exception_or_path_traversal(key: str, value: object) -> None:
    parsed = Request.from_json(request("x") | {key: value})
    assert parsed is None or parsed.id.isalnum()
    assert isinstance(Progress.from_json({"state": value, "generation": value}).state, str)


def cluster(*machines: Machine) -> Cluster:
    master = Machine(peer="m", name="master", role="master", site="home", alive=False)
    return Cluster(id="c", generation=1, master_peers=["m"], machines=[master, *machines])


FAR, NEAR, OFF = (
    Machine(peer=name, name=name, role="worker", site=site, alive=name != "off")
    for name, site in (("far", "away"), ("near", "home"), ("off", "home"))
)


def test_a_restore_prefers_a_spare_node_and_then_a_worker_at_the_same_site() -> None:
    assert choose_target(cluster(FAR, OFF, NEAR), spares=["off"]) == NEAR
    assert choose_target(cluster(FAR, OFF, NEAR), spares=["far"]) == FAR
    with pytest.raises(ControlError, match="no node is online"):
        choose_target(cluster(OFF), spares=[])


def test_a_restore_gives_up_the_offline_masters_and_the_namesake_of_the_new_one_but_no_worker() -> None:
    namesake = replace(NEAR, peer="former", alive=False)
    machines = [FAR, OFF, NEAR, namesake, replace(OFF, peer="master")]
    assert lost_masters(["master", "unlisted", FAR.peer], machines, NEAR) == {"master", "unlisted", "former"}


def test_an_offline_master_is_lost_only_if_no_master_is_online_or_it_was_reinstalled_or_forgotten() -> None:
    first = Machine(peer="first", name="first", role="master/ha")
    second = Machine(peer="second", name="second", role="master/ha", alive=False)

    def absent(*machines: Machine) -> AbsentMasters:
        return absent_masters(replace(cluster(), master_peers=["first", "second"], machines=[*machines, NEAR]), NEAR)

    assert absent(first, second) == AbsentMasters(lost=set(), offline={"second"})
    assert absent(replace(first, alive=False), second) == AbsentMasters(lost={"first", "second"})
    assert absent(first, second, replace(FAR, name="second")) == AbsentMasters(lost={"second"}, offline=set())
    assert absent(first) == AbsentMasters(lost={"second"}, offline=set())


def test_a_restore_prefers_a_machine_without_pods_unless_another_is_a_spare() -> None:
    busy = replace(NEAR, has_pods=True)
    assert choose_target(cluster(FAR, busy), spares=[]) == FAR
    assert choose_target(cluster(FAR, busy), spares=["near"]) == busy


@pytest.mark.parametrize(
    ("count", "named", "reason"),
    [(5, [], "needs 4 online workers"), (3, ["master"], "is a master already"), (3, ["x"], "no machine is named 'x'")],
)
def test_adding_masters_is_refused_without_enough_suitable_workers(count: int, named: list[str], reason: str) -> None:
    with pytest.raises(ControlError, match=reason):
        choose_additional(cluster(FAR, OFF, NEAR), count, named, spares=[])


@pytest.mark.parametrize(("database", "reason"), [(None, "MiB are free"), (SecretStr("mysql://db"), "external")])
async def test_staging_refuses_a_target_with_a_full_disk_or_an_external_database(
    network, monkeypatch, database, reason
) -> None:
    (boss,) = await network.with_master()
    record, key = await boss.backups.create()
    task = Request(id="x", task=Task.STAGE, node="", generation=1, digest=record.blob.digest, size=record.blob.size)
    sealed = seal_for(boss.peer, key.encode(), task.context, os.urandom(32))
    usage, staging = shutil.disk_usage("/")._replace(free=SPARE_SPACE), Staging(boss.state_directory)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    monkeypatch.setattr(type(boss), "master_plan", replace(boss.master_plan, datastore=database))
    with pytest.raises(EngineError, match=reason):
        await carry_out(replace(task, sealed_key=b64encode(sealed).decode()), boss, staging, print)
    assert not staging.staged
