"""The copy outside the cluster: what the writer stores and deletes, what it reports, and what a restore accepts."""

import asyncio
import json
import time
from dataclasses import replace

import pytest
from click.testing import CliRunner
from kairos_fleet.cli import backup
from kairos_fleet.offsite import writer
from kairos_fleet.offsite.cluster_file import open_cluster_file, seal_cluster_file
from kairos_fleet.offsite.copy import Copy
from kairos_fleet.offsite.report import TOPIC, VOLUMES_TOPIC, Report, State, read_state
from kairos_fleet.recovery import outside

from kairos_core import Identity, SecretStr
from kairos_sdk.errors import OperationError
from kairos_sdk.offsite import writer_queue
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index, IndexKey, write_index
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import RetentionSettings
from kairos_testing.seaweedfs import KEEPING_BUCKET, SeaweedFS
from plugins.volumes.tests.records import signed_record
from tests.virtual_clock import virtual_clock

DAY = 86400
OUTSIDER = Identity(b"s" * 32)


@pytest.fixture
def nas(tmp_path, network, monkeypatch):
    monkeypatch.setattr(writer_queue, "FIRST_RETRY", 0.01)
    monkeypatch.setattr(outside, "read_operator_keys", lambda: [network.operator])
    (tmp_path / "nas").mkdir()
    return tmp_path / "nas"


def settings_for(nas, operator, **changes):
    key = IndexKey.derive(operator, bytes(16))
    cluster_file = SecretStr(seal_cluster_file("p2p: {}", operator))
    secrets = {"index_key": SecretStr(key.secret.hex()), "cluster_file": cluster_file}
    return OffsiteSettings(destination=str(nas), salt=key.salt.hex(), **secrets, **changes)


async def copy_all(node, settings, records):
    async with Store(Destination.from_settings(settings)) as store:
        for record in records:
            copy = Copy(store, settings, record.snapshot.cluster_uid, RetentionSettings())
            outcome = await copy.add(record, lambda each=record: node.backups.fetch(each.blob), time.time())
            await copy.delete(outcome.expired)


def last_copied(node):
    """Return the ID of the newest backup in the copy, or None before any writer has reported."""
    report = read_state(node.backups).best
    return report and report.backup


async def restart_with(node, settings):
    await node.stop()
    node._settings = (*node._settings[:2], settings)
    await node.start()


async def download(nas, wanted=None):
    return await download_from(Destination(url=str(nas)), wanted, nas.parent / "got")


async def download_from(place, wanted, path):
    copies = await asyncio.to_thread(outside.read_copies, place)
    found = outside.choose_backup(copies.indexes, wanted, "", superseded=copies.superseded)
    await asyncio.to_thread(outside.download_backup, place, found, path)
    return found.entry.id


def stored(nas):
    return {path.stem[-8:] for path in nas.glob("*/datastore/*.age")}


def codes(node):
    return {each.code for each in node.jobs["fleet"].examine() if each.code.startswith("backup-offsite")}


def of_cluster(node, uid):
    return node.record(snapshot=replace(node.record().snapshot, cluster_uid=uid))


@pytest.mark.integration
async def test_a_missing_directory_is_reported_until_the_copy_has_caught_up(network, nas):
    boss, store = await network.with_master("store")
    nas.rmdir()
    await restart_with(store, settings_for(nas, network.operator))
    record = await boss.take()
    await network.until(lambda: any("wrong: store cannot copy the backups to" in each for each in boss.warnings()))
    nas.mkdir()
    await network.until(lambda: not codes(boss))
    assert stored(nas) == {record.id}
    assert f"outside copy: less than a minute ago in {nas}" in boss.jobs["fleet"].facts()["backup"]

    nas.rename(nas.with_name("unmounted"))
    nas.mkdir()
    await boss.take()
    await network.until(lambda: "Mount its disk" in read_state(boss.backups).best.error)
    assert not list(nas.iterdir())

    await restart_with(store, OffsiteSettings())
    await network.until(lambda: not boss.published(TOPIC))


async def test_a_failed_copy_is_repeated_after_15_seconds(network, tmp_path):
    nas = tmp_path / "nas"
    with virtual_clock():
        [boss] = await network.with_master()
        await restart_with(boss, settings_for(nas, network.operator))
        record = await boss.take()
        await asyncio.sleep(1)
        nas.mkdir()
        await asyncio.sleep(13.9)
        assert not stored(nas)
        await asyncio.sleep(0.2)
        assert stored(nas) == {record.id}


@pytest.mark.integration
async def test_the_daily_check_reports_a_damaged_file_and_the_writer_replaces_it(network, nas, monkeypatch):
    [boss] = await network.with_master()
    await restart_with(boss, settings_for(nas, network.operator))
    record = await boss.take()
    await network.until(lambda: last_copied(boss) == record.id)
    for path in nas.rglob("*.age"):
        path.write_bytes(bytes(path.stat().st_size))
    monkeypatch.setattr(type(boss), "clock_offset", DAY + 1)
    boss.wake()
    await network.until(lambda: codes(boss) == {"backup-offsite-damaged"})
    [file] = nas.glob("*/datastore/*.age")
    await network.until(lambda: file.read_bytes() == boss.store.path(record.blob).read_bytes())


@pytest.mark.integration
@pytest.mark.parametrize("deleted", ["*/datastore/*.age", "*/indexes/*/*.json"])
async def test_the_next_copy_reports_that_somebody_has_deleted_files(network, nas, deleted):
    [boss] = await network.with_master()
    await restart_with(boss, settings_for(nas, network.operator))
    first = await boss.take()
    await network.until(lambda: last_copied(boss) == first.id)
    next(nas.glob(deleted)).unlink()
    second = await boss.take()
    await network.until(lambda: last_copied(boss) == second.id)
    assert codes(boss) == {"backup-offsite-damaged"}
    assert await download(nas) == second.id


@pytest.mark.integration
@pytest.mark.parametrize("keep_all", [False, True])
async def test_old_backups_expire_except_the_last_before_a_restore(network, nas, keep_all):
    [boss] = await network.with_master()
    records = [boss.record(time=number, generation=9 if number < 2 else 1) for number in range(7)]
    await copy_all(boss, settings_for(nas, network.operator, keep_all=keep_all), records)
    assert stored(nas) == {each.id for each in (records if keep_all else (records[1], *records[4:]))}
    assert await download(nas) == records[-1].id


@pytest.mark.integration
async def test_a_new_cluster_with_the_same_file_leaves_the_old_copy_alone(network, nas):
    [boss] = await network.with_master()
    settings = settings_for(nas, network.operator)
    lost = of_cluster(boss, "lost")
    await copy_all(boss, settings, [lost])
    before = {path: path.read_bytes() for path in nas.rglob("*") if path.is_file()}
    await copy_all(boss, settings, [of_cluster(boss, "empty") for _ in range(5)])
    assert {path: path.read_bytes() for path in (nas / "cluster-lost").rglob("*") if path.is_file()} == before
    with pytest.raises(OperationError, match=f"(?s)several clusters. Add --backup.*{lost.id}"):
        await download(nas)
    assert await download(nas, lost.id) == lost.id


@pytest.mark.integration
async def test_the_backup_of_another_cluster_is_not_copied(network, nas):
    [boss] = await network.with_master()
    record = await boss.take()
    settings = settings_for(nas, network.operator)
    assert writer.Writer(boss.backups, settings, lambda: "another")._next() is None
    assert writer.Writer(boss.backups, settings, lambda: "uid")._next() == record


@pytest.mark.integration
async def test_the_backup_of_an_empty_cluster_is_not_copied_while_a_restore_replaces_it(network, nas):
    [boss] = await network.with_master()
    record = await boss.take()
    part = writer.Writer(boss.backups, settings_for(nas, network.operator), boss.fleet._served_uid)
    assert part._next() == record
    network.elect(boss, origin="restore")
    assert part._next() is None


@pytest.mark.integration
async def test_a_restore_accepts_only_what_a_valid_index_names(network, nas):
    [boss] = await network.with_master()
    await copy_all(boss, settings_for(nas, OUTSIDER), [of_cluster(boss, "planted")])
    with pytest.raises(OperationError, match=r"no index in .* is valid"):
        await download(nas)

    older = boss.record(time=1)
    genuine = boss.record(time=2)
    planted = boss.record(time=3)
    await copy_all(boss, settings_for(nas, network.operator), [older, genuine])
    await copy_all(boss, settings_for(nas, OUTSIDER), [planted])
    assert await download(nas) == genuine.id
    with pytest.raises(OperationError, match="is not the ID of one backup"):
        await download(nas, planted.id)

    next(nas.rglob(f"*-{genuine.id}.age")).write_bytes(boss.store.path(planted.blob).read_bytes())
    with pytest.raises(OperationError, match=f"(?s)is damaged. To restore another backup.*{older.id}"):
        await download(nas)


@pytest.mark.integration
async def test_the_backups_of_a_copy_are_listed_without_a_cluster(network, nas):
    [boss] = await network.with_master()
    settings = settings_for(nas, network.operator)
    objects = boss.record(time=DAY)
    await copy_all(boss, settings, [objects])
    volumes = [signed_record(time=60 * DAY, clock=2 * DAY), signed_record(time=DAY, group="freeze")]
    content = {"backups": [{"record": each.to_json()} for each in volumes]}
    async with Store(Destination.from_settings(settings)) as store:
        index = Index(cluster_uid="uid", kind="volumes", time=1, files={}, content=content)
        await write_index(store, index, IndexKey.from_settings(settings), None)
    for foreign in ("lost+found", "cluster-uid/indexes/volumes/@eaDir"):
        (nas / foreign).mkdir()
        (nas / foreign / "999999999999.json").touch()
    result = await asyncio.to_thread(CliRunner().invoke, backup.group, ["list", str(nas)])
    rows = [line.split()[:2] for line in result.output.splitlines() if "UTC" in line]
    assert rows == [[objects.id, "1970-01-02"], [volumes[0].id, "1970-01-03"], ["freeze", "1970-01-02"]]
    assert "Warning" not in result.output


@pytest.mark.integration
async def test_an_upload_that_fails_leaves_the_last_copy_whole(network, nas):
    [boss] = await network.with_master()
    settings = settings_for(nas, network.operator)
    good = boss.record()
    bad = boss.record()
    await copy_all(boss, settings, [good])
    async with Store(Destination.from_settings(settings)) as store:
        with pytest.raises(OperationError, match="does not match its hash"):
            await Copy(store, settings, "uid", RetentionSettings()).add(
                bad, lambda: boss.backups.fetch(good.blob), time.time()
            )
    assert stored(nas) == {good.id}
    assert await download(nas) == good.id


@pytest.mark.integration
async def test_the_clusters_file_needs_the_operators_signature(network, nas):
    [boss] = await network.with_master()
    await copy_all(boss, settings_for(nas, network.operator), [boss.record()])
    [index] = nas.rglob("*.json")
    named = json.loads(index.read_bytes())["index"]["content"]["cluster_file"]
    data = (nas / named["file"]).read_bytes()
    assert open_cluster_file(data, bytes.fromhex(named["signature"]), [OUTSIDER, network.operator]) == "p2p: {}"
    with pytest.raises(OperationError, match="has not signed it"):
        open_cluster_file(data, OUTSIDER.sign(b"kairos cluster file 1" + data), [network.operator])


async def test_a_copy_is_late_after_two_missed_backups_unless_the_machine_has_just_woken(network):
    [boss] = await network.with_master()
    state = State(now=DAY, reports={"boss": Report(backup="old", time=DAY - 3600)}, newest=boss.record())
    assert not list(state.findings())
    late = replace(state, now=DAY + 2 * 3600)
    assert [(each.code, each.verdict) for each in late.findings()] == [("backup-offsite-late", "wrong")]
    assert not list(replace(late, is_catching_up=True).findings())


async def test_the_copy_has_the_age_of_its_oldest_part(network):
    boss, worker = await network.with_master("worker")
    now = int(time.time())
    boss.publish(TOPIC, Report(setup="one", destination="/nas", time=now).to_json())
    worker.publish(VOLUMES_TOPIC, {"setup": "one", "complete": now + 1, "oldest": now})
    for entry, hours, is_complete in (
        ({}, 0, False),
        ({"oldest": now - 3600, "lacking": 1}, 1, False),
        ({"complete": now, "oldest": now - 3 * 3600, "lacking": 0}, 3, True),
        ({"complete": [], "oldest": "x"}, 0, True),
    ):
        boss.publish(VOLUMES_TOPIC, {"setup": "one", **entry})
        state = read_state(boss.backups).to_json()
        assert (state["age_seconds"] // 3600, state["is_complete"]) == (hours, is_complete)
        assert state["summary"].endswith("in /nas") == is_complete


def test_the_report_of_a_former_writer_whose_clock_was_ahead_does_not_count():
    reports = {"former": Report(time=60 * DAY), "writer": Report(time=DAY - 60)}
    assert State(now=DAY, reports=reports).to_json()["age_seconds"] == 60


async def test_after_a_day_a_master_notes_that_all_backups_are_at_one_site(network):
    [boss] = await network.with_master()
    await boss.take()
    assert not codes(boss)
    await boss.take(age=2 * DAY)
    assert codes(boss) == {"backup-offsite-none"}
    await network.add("far", site="shop")
    assert not codes(boss)


@pytest.mark.integration
async def test_a_master_that_was_off_does_not_pass_its_old_backup_off_as_the_newest(network, nas):
    [boss] = await network.with_master()
    old = boss.record(time=1)
    new = boss.record(time=2)
    settings = settings_for(nas, network.operator)
    await copy_all(boss, settings, [old, new, old])
    assert await download(nas) == new.id

    ahead = boss.record(serial=int(time.time()) + DAY)
    corrected = boss.record()
    await copy_all(boss, settings, [ahead, corrected])
    assert await download(nas) == corrected.id


@pytest.mark.integration
async def test_many_forged_indexes_are_named_by_the_writer_and_by_a_restore(network, nas, monkeypatch, capsys):
    monkeypatch.setattr("kairos_sdk.offsite.index.MAX_REFUSED", 3)
    [boss] = await network.with_master()
    await restart_with(boss, settings_for(nas, network.operator))
    first = await boss.take()
    await network.until(lambda: last_copied(boss) == first.id)
    [directory] = nas.glob("*/indexes/datastore")
    forged = [directory / f"99999999999{number}.json" for number in range(3)]
    for file in forged:
        file.write_text("{}")
    advice = f"move {forged[0].relative_to(nas)} and the later files out of that directory"
    with pytest.raises(OperationError, match="damaged or forged"):
        await download(nas)
    assert advice in capsys.readouterr().err
    second = await boss.take()
    await network.until(lambda: any(advice in each for each in boss.warnings()))

    for file in forged:
        file.unlink()
    await network.until(lambda: not codes(boss))
    assert await download(nas) == second.id
    assert await download(nas, first.id) == first.id


@pytest.mark.integration
async def test_the_old_mirror_and_the_outside_copy_share_a_directory(network, nas):
    [boss] = await network.with_master(mirror=str(nas))
    await restart_with(boss, settings_for(nas, network.operator))
    for _ in range(2):
        record = await boss.take()
        await network.until(lambda: last_copied(boss) == record.id)  # noqa: B023
        await network.until(lambda: list(nas.glob(f"kairos-*/*-{record.id}.json")))  # noqa: B023
    assert not codes(boss)
    assert await download(nas) == record.id


async def test_the_metrics_have_the_age_of_the_copy_and_count_its_problems(network):
    [boss] = await network.with_master()
    state = State(now=DAY, reports={"boss": Report(backup="old", time=DAY - 60)}, newest=boss.record())
    for now, problems in ((DAY, 0), (2 * DAY, 1)):
        metrics = {each.name: each.value for each in replace(state, now=now).metrics()}
        assert metrics == {"backup_offsite_age_seconds": now - DAY + 60, "backup_offsite_problems": problems}
    assert not replace(state, reports={}).metrics()


@pytest.mark.system
@pytest.mark.thorough
async def test_one_master_writes_to_a_bucket_and_another_takes_over_when_it_is_lost(network, nas, tmp_path):
    *masters, worker = await network.with_master("second", "worker")
    network.elect(*masters)
    first, second = sorted(masters, key=lambda node: node.peer)
    with SeaweedFS.on_loopback(tmp_path / "server") as server:
        place = server.destination(bucket=KEEPING_BUCKET)
        keys = {"access_key": SecretStr(place.access_key), "secret_key": SecretStr(place.secret_key)}
        settings = settings_for(place.url, network.operator, endpoint=place.endpoint, keep_all=True, **keys)
        for node in (first, second, worker):
            await restart_with(node, settings)
        records = []
        for node in (first, first, first, first, second):
            if node is second:
                await first.stop()
            records.append(await node.take())
            await network.until(lambda: last_copied(worker) == records[-1].id)
            reports = read_state(worker.backups).reports
            assert [name for name, each in reports.items() if each.backup == records[-1].id] == [node.me.name]
        assert worker.peer not in worker.published(TOPIC)
        assert not codes(worker)
        for record in records:
            await download_from(place, record.id, tmp_path / "got")
