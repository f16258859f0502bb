"""Masters take backups and have them copied; faults and hostile workers do not harm the existing ones."""

from __future__ import annotations

import asyncio
import os
import shutil
from dataclasses import replace

import pytest
from kairos_fleet.backup import master, packing
from kairos_fleet.backup.record import Listed, request_to_sign
from kairos_fleet.cli.lost_backups import goes_with, last_backup_warning
from kairos_fleet.job import FleetJob
from kairos_fleet.messages import ask
from kairos_fleet.settings import BackupSettings, FleetSettings

from kairos_core import EngineError, EngineState, ExternalDatastoreError, Identity, Role, __version__
from kairos_sdk.errors import OperationError
from kairos_sdk.retention import DAY
from kairos_testing.engines import FakeDatastore
from kairos_testing.jobs import FakeJobHost, check_job, running


async def copied(network, node, record, count: int = 2) -> None:
    await network.until(
        lambda: (health := node.backups.health()).newest.id == record.id and len(health.copies) >= count
    )


async def listed(node) -> list[tuple[str, tuple[str, ...]]]:
    return [(each.record.id, each.names) for each in await node.backups.listing()]


async def test_the_backup_job_passes_the_conformance_check_for_jobs() -> None:
    await check_job(lambda: FleetJob(FleetSettings(), BackupSettings()))


async def test_only_one_master_takes_the_first_backup_and_copies_it_to_workers(network, monkeypatch) -> None:
    nodes = [await network.add(name) for name in ("a", "b", "c", "one", "two")]
    network.elect(*nodes[:3])
    await network.until(lambda: len(nodes[0].published("fleet-backups")) == 3)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    await network.until(lambda: nodes[0].backups.health().copies == ["one", "two"])
    assert sorted(len(node.held()) for node in nodes[:3]) == [0, 0, 1]
    assert not any(node.backups.holdings.work_directory.exists() for node in nodes)


async def test_a_removal_warns_if_no_other_online_machine_has_a_backup(network) -> None:
    boss, worker = await network.with_master("one")
    record = await boss.take(holders=(worker.peer,))
    assert not last_backup_warning([Listed(record, (boss.peer, worker.peer))], worker.peer)
    assert not last_backup_warning([Listed(record, (boss.peer,))], worker.peer)
    assert not last_backup_warning([], worker.peer)
    assert "kairos backup download" in last_backup_warning([Listed(record, (worker.peer,))], worker.peer)
    assert "kairos backup create" in last_backup_warning([Listed(record, ())], worker.peer)
    assert goes_with(Listed(record, (worker.peer,)), worker.peer)
    assert goes_with(Listed(record, ()), worker.peer)
    assert not goes_with(Listed(record, (boss.peer, worker.peer)), worker.peer)
    assert not goes_with(Listed(record, (boss.peer,)), worker.peer)


async def test_a_masters_first_backup_is_listed_before_its_announcement_has_arrived(network, monkeypatch) -> None:
    boss, worker = await network.with_master("one")
    monkeypatch.setattr(worker, "published", lambda topic: {})
    record, _ = await boss.backups.create()
    assert [name for name, _ in await listed(worker)] == [record.id]


@pytest.mark.parametrize(
    ("changes", "is_due"),
    [
        ({"age": 3000}, False),
        ({"age": 3601}, True),
        ({"age": -DAY}, True),
        ({"generation": 0}, True),
        ({"recipient": Identity(b"x" * 32).peer_id}, True),
        ({"targets": {"settings": {"sha256": "a" * 64, "size": 1}}}, True),
        ({"targets": None}, True),
    ],
)
async def test_a_backup_is_due_after_the_interval_or_after_a_restore_or_key_change(
    network, monkeypatch, changes, is_due
) -> None:
    (boss,) = await network.with_master()
    await boss.take(**changes)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    assert boss.backups._master_duties()._is_due() == is_due


@pytest.mark.parametrize("age", [DAY, -DAY], ids=["after a suspend", "after the clock was set back"])
async def test_a_backup_is_due_when_the_clock_has_leapt_unless_it_is_wrong(network, monkeypatch, age) -> None:
    (boss,) = await network.with_master()
    duties = boss.backups._master_duties()
    await boss.take()
    assert not duties._is_due()
    await boss.take(age=age)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    boss.clock_offset = -age
    assert not duties._is_due()
    boss.clock_offset = 0
    assert duties._is_due()


async def test_wrong_clocks_and_former_masters_do_not_trigger_extra_backups(network, monkeypatch) -> None:
    boss, other, former = await network.with_master("other", "former")
    network.elect(boss, other, former_masters=frozenset({former.peer}))
    await former.take(serial=(1 << 53) - 1)
    duties = boss.backups._master_duties()
    record, _ = await boss.backups.create()
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    monkeypatch.setattr(master, "TURN", 0)
    assert not duties._is_due()
    await other.take(age=DAY, serial=record.serial + 1)
    assert not duties._is_due()


async def test_an_engine_without_backup_support_refuses_a_backup_and_raises_no_warning(network) -> None:
    boss = await network.add("boss")
    boss.engine.datastore = lambda: None
    network.elect(boss)
    with pytest.raises(OperationError, match="cannot back up this cluster's datastore"):
        await boss.backups.request(0)
    assert (boss.published("fleet-backups"), boss.jobs["fleet"].examine(), boss.jobs["fleet"].metrics()) == ({}, (), ())


@pytest.mark.parametrize(
    ("error", "warnings"),
    [
        (EngineError("etcd is down"), ["wrong: backups fail on the master boss: etcd is down"]),
        (ExternalDatastoreError(), []),
    ],
)
async def test_workers_warn_about_failing_backups_unless_the_database_is_external(
    network, monkeypatch, error, warnings
) -> None:
    async def fail(*_: object) -> None:
        raise error

    boss, worker = await network.with_master("one")
    await network.until(lambda: worker.backups.health().is_expected)
    monkeypatch.setattr(FakeDatastore, "snapshot", fail)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    monkeypatch.setattr(master, "RETRY", 0)
    await network.until(lambda: worker.warnings() or not worker.backups.health().is_expected)
    assert (worker.warnings(), boss.held()) == (warnings, [])


async def test_a_final_backup_can_be_taken_on_a_master_that_is_not_ready(network) -> None:
    boss, worker = await network.with_master("one")
    network.elect(boss, is_paused=True)
    boss.engine_state = EngineState.STOPPED
    with pytest.raises(OperationError, match="not ready"):
        await boss.backups.create()
    with pytest.raises(OperationError, match="not a master"):
        await worker.backups.create(final=True)
    record, key = await boss.backups.create(final=True)
    path = await worker.backups.fetch(record.blob)
    assert await packing.unpack(path, key, network.directory / "restored") == record.snapshot
    assert not await (await boss.engine.service()).is_running()


async def test_a_final_backup_does_not_stop_the_api_server_after_the_pause_was_cancelled(network) -> None:
    (boss,) = await network.with_master()
    network.elect(boss, is_paused=True)
    async with boss.backups._master_duties()._lock:  # another backup is running
        final = asyncio.create_task(boss.backups.create(final=True))
        await asyncio.sleep(0)
        network.elect(boss, is_paused=False)
    with pytest.raises(OperationError, match="pause of the API server has ended"):
        await final
    assert await (await boss.engine.service()).is_running()


async def test_a_master_does_not_back_up_data_that_a_restore_is_about_to_replace(network, monkeypatch) -> None:
    (boss,) = await network.with_master()
    network.elect(boss, generation=2, origin="restore", has_data=False)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    assert not boss.backups._master_duties()._is_due()
    with pytest.raises(OperationError, match="does not have the cluster's current data"):
        await boss.backups.create()


async def test_a_manual_backup_ends_the_delay_after_failed_scheduled_backups(network, monkeypatch) -> None:
    async def fail(*_: object) -> None:
        raise EngineError("etcd is down")

    (boss,) = await network.with_master()
    duties = boss.backups._master_duties()
    with monkeypatch.context() as patch:
        patch.setattr(FakeDatastore, "snapshot", fail)
        patch.setattr(master, "FIRST_DELAY", 0)
        await network.until(lambda: duties._failures)
    await boss.backups.create()
    network.elect(boss, generation=2)
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    assert duties._is_due()


async def test_backups_are_not_copied_to_machines_that_refuse_or_lack_the_plugin(network) -> None:
    boss, old, _ = await network.with_master("old", "willing")
    del network.topics["fleet-inventory"][old.peer]
    await network.add("refusing", hold=False)
    await copied(network, boss, await boss.take(), 1)
    assert not await boss.backups._master_duties()._copier.step()
    assert {name for pair in network.traffic for name in pair} == {"boss", "willing"}


async def test_backups_are_copied_again_when_a_machine_that_stores_them_is_lost(network) -> None:
    boss, one = await network.with_master("one")
    records = [await boss.take(), await boss.take()]
    await network.add("two")
    await network.until(lambda: [len(each.holders) for each in boss.backups.catalogue.records()] == [2, 2])
    await one.stop()
    three = await network.add("three")
    await network.until(lambda: boss.backups.health().copies == ["three", "two"])
    assert three.held() == [records[1].id]


async def test_one_backup_a_day_goes_to_another_site(network) -> None:
    boss, *_ = await network.with_master("one", "two")
    far = await network.add("far", site="shop")
    first = await boss.take(time=DAY)
    await copied(network, boss, first, 3)
    await copied(network, boss, await boss.take(time=DAY + 3600))
    next_day = await boss.take(time=2 * DAY)
    await copied(network, boss, next_day, 3)
    assert far.held() == [next_day.id, first.id]


async def test_a_machine_that_loses_its_backup_copy_is_reported_and_replaced(network) -> None:
    boss, liar, _ = await network.with_master("liar", "one")
    first = await boss.take()
    await copied(network, boss, first)
    liar.store.path(first.blob).write_bytes(bytes(first.blob.size))
    problems = dict(await boss.backups.check_copies((await boss.backups.listing())[0]))
    assert problems == {"boss": "", "liar": "its copy does not match the hash", "one": ""}
    two = await network.add("two")
    second = await boss.take()
    await network.until(lambda: two.held() == [second.id, first.id])
    assert boss.backups.health().copies == ["one", "two"]


async def test_a_backup_copy_that_a_machine_only_claims_to_have_is_not_counted(network) -> None:
    async def claim(stream, request):
        liar.publish("fleet-backups", {"newest": request["record"]})
        return {}

    boss, liar = await network.with_master("liar")
    liar.fleet.handlers["hold"] = claim
    liar.backups.holdings.announce = lambda: None
    await boss.take()
    await network.until(lambda: boss.backups.health().copy_error)
    assert boss.backups.health().copy_error == "liar cannot hold it: it does not have the file"
    assert not boss.backups.health().copies


async def test_the_backup_list_survives_the_loss_of_the_master_and_its_ledger_entries(network) -> None:
    boss, one, two = await network.with_master("one", "two")
    records = [await boss.take(), await boss.take()]
    await network.until(lambda: len(one.held()) == len(two.held()) == 2)
    await boss.stop()
    del network.nodes[boss.peer]
    network.elect(two, generation=2)
    for node in (one, two):
        await node.stop()
    network.topics.clear()
    for node in (one, two):
        await node.start()
    await network.until(lambda: two.published("fleet-backups").get(two.peer, {}).get("earlier"))
    laptop = await network.add("laptop", hold=False)
    assert await listed(laptop) == [(each.id, ("one", "two")) for each in reversed(records)]


async def test_backups_announced_by_a_replaced_master_are_ignored(network) -> None:
    boss, one, two = await network.with_master("one", "two")
    await copied(network, boss, await boss.take())
    network.elect(two, generation=2)
    restored = await two.take()
    await copied(network, one, restored)
    for stale in (boss.record(generation=1), boss.record(generation=2)):
        boss.backups.holdings.announce = lambda: None
        boss.publish("fleet-backups", {"newest": stale.to_json()})
        assert one.backups.health().newest.id == (await listed(one))[0][0] == restored.id
        with pytest.raises(OperationError, match="only a master"):
            await ask(boss, one.peer, {"request": "hold", "record": stale.to_json()})


async def test_backups_from_the_master_of_a_competing_cluster_are_ignored(network) -> None:
    rival, boss = await network.with_master("true")
    planted = rival.record()
    boss.backups.announcements.update()
    assert boss.backups.announcements.valid(planted.to_json())
    network.elect(boss, id="confirmed")
    boss.backups.announcements.update()
    assert boss.backups.announcements.valid(planted.to_json()) is None


async def test_a_worker_can_neither_forge_a_backup_nor_make_one_expire(network) -> None:
    boss, one, _ = await network.with_master("one", "two")
    good = await boss.take(age=100 * DAY)
    await copied(network, boss, good)
    evil = await network.add("evil", hold=False)
    evil.backups.holdings.announce = lambda: None
    for day in range(40):
        own, forged = evil.record(age=day * DAY, holders=(one.peer,)), evil.record(master=boss.peer)
        await evil.backups.catalogue.add(own)
        evil.publish("fleet-backups", {"newest": (own, forged)[day % 2].to_json(), "earlier": {str(evil.peer): 1}})
        with pytest.raises(OperationError, match="only a master"):
            await ask(evil, one.peer, {"request": "hold", "record": own.to_json()})
    evil.publish("fleet-backups", {"newest": one.backups.health().newest.to_json(), "error": "false alarm"})
    evil.put(boss.store.path(good.blob).read_bytes())
    await evil.backups.catalogue.add(one.backups.health().newest)
    assert await listed(one) == [(good.id, ("boss", "one", "two"))]
    assert (one.held(), one.backups.health().copies, one.backups.health().error) == ([good.id], ["one", "two"], "")


async def test_backup_metadata_from_another_network_is_refused(network) -> None:
    boss, one = await network.with_master("one")
    with pytest.raises(OperationError, match="not valid"):
        await ask(boss, one.peer, {"request": "hold", "record": boss.record(scope="other").to_json()})


async def test_a_worker_needs_a_fresh_signature_of_the_operator_key_to_request_a_backup(network) -> None:
    boss, worker = await network.with_master("one")
    text = request_to_sign(boss.backups.holdings.scope, 0)
    for signature in ("", "xyz", worker.identity.sign(text).hex()):
        with pytest.raises(OperationError, match="needs the operator key"):
            await worker.backups.request(0, signature)
    record = await worker.backups.request(0, network.operator.sign(text).hex())
    with pytest.raises(OperationError, match="another backup was taken"):
        await worker.backups.request(0, network.operator.sign(text).hex())
    assert boss.held() == worker.held() == [record.id]


async def test_machines_delete_their_copies_of_expired_backups(network) -> None:
    boss, one = await network.with_master("one")
    for _ in range(26):
        await copied(network, boss, await boss.take(time=DAY), 1)
    await network.until(lambda: one.held() == boss.held())
    assert len(one.held()) == len(list(one.store.directory.iterdir())) == 24


async def test_older_backups_are_deleted_for_space_only_if_the_new_one_then_fits(network) -> None:
    (boss,) = await network.with_master()
    small = await network.add("small", quota_mb=1)
    for _ in range(4):
        await copied(network, boss, await boss.take(300_000, time=DAY), 1)
    assert small.held() == (before := boss.held()[:3])
    await boss.take(800_000, time=DAY)
    await network.until(lambda: "Raise p2p.fleet.quota_mb" in boss.backups.health().copy_error)
    assert small.held() == before


async def test_a_full_disk_on_the_master_leaves_the_existing_backups(network, monkeypatch) -> None:
    (boss,) = await network.with_master()
    before = [(await boss.take()).id for _ in range(2)][::-1]
    usage = shutil.disk_usage("/")._replace(total=100_000_000, free=1_000_000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(OperationError, match=r"almost full. Free more than 9.0 MB"):
        await boss.backups.create()
    assert boss.held() == before
    assert not boss.backups.holdings.work_directory.exists()


async def test_a_power_cut_at_any_write_leaves_only_complete_backups(network, monkeypatch) -> None:
    boss, one = await network.with_master("one")
    first = await boss.take()
    await copied(network, boss, first, 1)
    images, fsync = [], os.fsync

    def take_image(descriptor: int) -> None:
        for node in (boss, one):
            images.append((node, network.directory / f"image-{len(images)}-{os.urandom(4).hex()}"))
            try:
                shutil.copytree(node.state_directory, images[-1][1])
            except shutil.Error:  # another thread has renamed a file
                images.pop()
        fsync(descriptor)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", take_image)
        await copied(network, boss, (await boss.backups.create())[0], 1)
    for node in (boss, one):
        await node.stop()
    counts = set()
    for node, image in images:
        node.state_directory = image
        await node.start()
        held = node.backups.catalogue.held()
        assert held[-1].id == first.id
        assert all([await node.store.is_intact(each.blob) for each in held])
        assert not node.backups.holdings.work_directory.exists()
        counts.add((node.me.name, len(held)))
        await node.stop()
    assert counts == {("boss", 1), ("boss", 2), ("one", 1), ("one", 2)}


async def test_a_master_replaces_a_backup_that_was_damaged_before_it_had_a_copy(network, monkeypatch) -> None:
    (boss,) = await network.with_master()
    monkeypatch.setattr(master, "FIRST_DELAY", 0)
    await network.until(boss.held)
    damaged, _ = await boss.backups.create()
    boss.backups.blobs.store.path(damaged.blob).write_bytes(bytes(damaged.blob.size))
    await network.add("one")
    await network.until(lambda: (health := boss.backups.health()).newest.rank > damaged.rank and health.copies)
    assert damaged.id not in boss.held()


async def test_damaged_metadata_on_disk_affects_only_its_own_backup(network) -> None:
    (boss,) = await network.with_master()
    first, second = await boss.take(), await boss.take()
    await boss.stop()
    (boss.fleet.directory / f"records/{second.blob.digest}.json").write_text('{"text": "')
    (boss.fleet.directory / "masters.json").write_text("[")
    await boss.start()
    assert boss.held() == [first.id]


async def test_the_version_inventory_is_updated_after_a_kubernetes_upgrade(network) -> None:
    boss, one, evil = await network.with_master("one", "evil")
    evil.publish("fleet-inventory", {"cluster": "kairos", "name": "a; rm", "agent": 7, "kubernetes": []})
    for node, version in ((boss, "v1.33.4"), (one, "v1.34.0")):
        node.engine.installed = lambda version=version: asyncio.sleep(0, version)
        for node.engine_state in (EngineState.STARTING, EngineState.READY):
            node.wake()
            await asyncio.sleep(0)
    await network.until(boss.warnings)
    assert boss.warnings() == ["wrong: unsupported version skew: Kubernetes on one is newer than on a master (1.33)"]
    boss.fleet.inventory.is_upgrading = lambda: True
    assert boss.fleet.inventory.examine() == ()  # the undo of an upgrade begins with the master
    assert boss.jobs["fleet"].facts()["versions"] == (
        f"Kairos {__version__} (boss, one), unknown ({evil.peer.short}); Kubernetes v1.33.4 (boss), v1.34.0 (one)"
    )
    assert boss.published("fleet-inventory")[one.peer]["cpus"] == os.cpu_count()


@pytest.mark.parametrize(
    ("is_automatic", "role", "enable", "verdicts"),
    [
        (False, Role.MASTER, True, ["note"]),
        (False, Role.MASTER, False, []),
        (False, Role.NONE, True, []),
        (True, Role.MASTER, True, []),
    ],
)
async def test_the_status_notes_that_there_are_no_backups_without_automatic_roles(
    tmp_path, is_automatic, role, enable, verdicts
) -> None:
    class Host(FakeJobHost):
        has_automatic_roles, me = is_automatic, replace(FakeJobHost.me, role=role)

    job = FleetJob(FleetSettings(), BackupSettings(enable=enable))
    async with running(job, Host(tmp_path)):
        await asyncio.sleep(0)
        assert [finding.verdict for finding in job.examine()] == verdicts
        assert ("backup" in job.facts()) == bool(verdicts)


async def test_a_listing_has_more_backups_than_fit_into_one_answer(network, monkeypatch) -> None:
    monkeypatch.setattr("kairos_fleet.backup.backups.MAX_RECORDS", 2)
    boss, worker = await network.with_master("one", hold=False)
    taken = [(await boss.take()).id for _ in range(5)]
    assert [name for name, _ in await listed(worker)] == taken[::-1]
