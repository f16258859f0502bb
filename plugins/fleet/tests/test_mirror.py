"""A machine copies the backups into a directory outside the cluster."""

import shutil

import pytest
from kairos_fleet.backup import archive, mirror, mirror_directory
from kairos_fleet.client.backups import as_ssh_key

from kairos_sdk.errors import OperationError
from kairos_sdk.retention import RetentionSettings


async def test_a_mirror_reports_a_missing_directory_and_then_catches_up(network, tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "RETRY", 0.01)
    [boss], nas = await network.with_master(), tmp_path / "my nas"
    await network.add("store", hold=False, mirror=str(nas))
    record, _ = await boss.backups.create()
    await network.until(lambda: any("store cannot mirror the backups" in each for each in boss.warnings()))
    assert not nas.exists()

    nas.mkdir()
    await network.until(lambda: not mirror.mirror_findings(boss))
    [file] = nas.glob(f"kairos-*/*-{record.id}.age")
    assert archive.read(file, [as_ssh_key(network.operator)])["time"] == record.time
    assert file.stat().st_mode & 0o777 == 0o600


async def test_a_mirror_deletes_only_its_own_expired_backups(network, tmp_path):
    [boss], nas = await network.with_master(), tmp_path / "nas"
    directory = nas / f"kairos-{boss.backups.holdings.scope}"
    directory.mkdir(parents=True)
    for name in ("mine.age", "mine.json"):
        (directory / name).write_text("{}")
    records = [boss.record(time=number) for number in range(RetentionSettings().hourly + 2)]
    for record in records:
        mirror_directory.store(nas, record, boss.store.path(record.blob), RetentionSettings())
    assert {path.stem[-8:] for path in directory.glob("*.age")} == {"mine", *(each.id for each in records[2:])}
    assert len(list(directory.glob("*.*"))) == 2 * (RetentionSettings().hourly + 1)


async def test_only_a_machine_that_has_had_the_mirrors_retention_lowers_it(network, tmp_path):
    [boss] = await network.with_master()
    long = RetentionSettings(hourly=10)
    short = RetentionSettings(hourly=1)

    def count_after(time, retention, once_had=None):
        record = boss.record(time=time)
        mirror_directory.store(tmp_path, record, boss.store.path(record.blob), retention, once_had=once_had)
        return len(list(tmp_path.glob("kairos-*/*.age")))

    assert [count_after(time, long) for time in (1, 2)] == [1, 2]
    assert [count_after(time, short) for time in (3, 4)] == [3, 4]
    assert count_after(5, short, once_had=long) == 1
    assert count_after(6, short) == 1


async def test_a_damaged_copy_is_never_kept_and_an_existing_one_is_repaired(network, tmp_path):
    [boss] = await network.with_master()
    record, other = boss.record(), boss.record()
    with pytest.raises(OperationError, match="does not match its hash"):
        mirror_directory.store(tmp_path, record, boss.store.path(other.blob), RetentionSettings())
    assert not list(tmp_path.glob("kairos-*/*"))
    for _ in range(2):
        mirror_directory.store(tmp_path, record, boss.store.path(record.blob), RetentionSettings())
        [file] = tmp_path.glob("kairos-*/*.age")
        assert file.read_bytes() == boss.store.path(record.blob).read_bytes()
        shutil.copyfile(boss.store.path(other.blob), file)


async def test_nothing_is_written_below_a_missing_mount(network, tmp_path, monkeypatch):
    [boss], nas = await network.with_master(), tmp_path / "my nas"
    nas.mkdir()
    point = str(nas).replace(" ", "\\040")
    (tmp_path / "fstab").write_text(f"# a comment\n\n/dev/a / ext4\n/dev/b none swap\nnas:/backups {point} nfs\n")
    monkeypatch.setattr("kairos_sdk.host.fstab.FSTAB", tmp_path / "fstab")
    record = boss.record()
    with pytest.raises(OperationError, match="my nas is not mounted"):
        mirror_directory.store(nas, record, boss.store.path(record.blob), RetentionSettings())
    assert not list(nas.iterdir())


async def test_records_without_their_files_make_no_backup_expire(network, tmp_path):
    [boss] = await network.with_master()
    first, *lost, last = [boss.record(time=number) for number in range(RetentionSettings().hourly + 1)]
    for record in (first, *lost):
        mirror_directory.store(tmp_path, record, boss.store.path(record.blob), RetentionSettings())
    for record in lost:
        next(tmp_path.glob(f"kairos-*/*-{record.id}.age")).unlink()
    mirror_directory.store(tmp_path, last, boss.store.path(last.blob), RetentionSettings())
    assert {path.stem[-8:] for path in tmp_path.glob("kairos-*/*.*")} == {first.id, last.id}


async def test_the_backups_of_a_lost_cluster_with_a_higher_generation_displace_no_new_one(network, tmp_path):
    [boss] = await network.with_master()
    records = [
        boss.record(time=number, generation=9 if number < RetentionSettings().hourly else 0)
        for number in range(RetentionSettings().hourly + 2)
    ]
    for record in records:
        mirror_directory.store(tmp_path, record, boss.store.path(record.blob), RetentionSettings())
    assert {path.stem[-8:] for path in tmp_path.glob("kairos-*/*.age")} == {each.id for each in records}
