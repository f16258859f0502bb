"""Destinations, retention, the speed limit, and the faults of a directory."""

import asyncio
import errno
import os
import signal
import stat
import subprocess
from types import SimpleNamespace

import pytest

from kairos_sdk.errors import OperationError
from kairos_sdk.offsite import directory, pacing, store
from kairos_sdk.offsite.destination import Destination, parse_destination
from kairos_sdk.offsite.retention import retained
from kairos_sdk.offsite.store import Store
from kairos_sdk.offsite.worker import Worker
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_sdk.retention import RetentionSettings

DAY = 86400


@pytest.mark.parametrize(
    ("text", "endpoint", "expected"),
    [
        ("s3://bucket", "s3.example.com", ("bucket", "", "https://s3.example.com")),
        (" S3://bucket//a/b/\n", "HTTP://NAS:9000/", ("bucket", "a/b/", "http://nas:9000")),
        ("s3://bucket/", "https://r2.example.com/bucket", ("bucket", "", "https://r2.example.com")),
        ("s3://bucket/a", "https://bucket.s3.fr-par.example.com", ("bucket", "a/", "https://s3.fr-par.example.com")),
        ("s3://nas", "http://nas.example.com", ("nas", "", "http://nas.example.com")),
        ("s3://bucket/a b", "http://[fd00::1]:9000", ("bucket", "a b/", "http://[fd00::1]:9000")),
    ],
)
def test_a_bucket_is_parsed_as_users_write_it(text, endpoint, expected):
    found = parse_destination(text, endpoint=endpoint)
    assert (found.bucket, found.prefix, found.endpoint) == expected


@pytest.mark.parametrize(
    ("text", "endpoint", "message"),
    [
        ("backups", "", "neither an absolute directory"),
        ("/mnt/nas", "http://nas", "only to a bucket"),
        ("s3://bucket", "", "--endpoint URL"),
        ("s3:///a", "nas", "not a valid name of a bucket"),
        ("s3://bucket/../a", "nas", "must not contain"),
        ("s3://key:hid/den@bucket", "nas", "a user or a password"),
        ("s3://bucket", "key:hidden@nas", "a user or a password"),
        ("https://bucket.s3.example.com", "", "separately"),
        ("s3:https://s3.example.com/bucket", "", "separately"),
        ("s3://bucket", "nas:port", "not a valid endpoint"),
        ("s3://bucket", "https://nas/other", "no path"),
    ],
)
def test_a_wrong_destination_is_explained(text, endpoint, message):
    with pytest.raises(OperationError, match=message) as error:
        parse_destination(text, endpoint=endpoint)
    assert "hid" not in str(error.value)


def test_a_destination_passes_through_the_settings_and_hides_its_key():
    bucket = parse_destination("s3://bucket/me@home", endpoint="nas", region="garage", ca="-----BEGIN CERTIFICATE-----")
    for each in (bucket.with_credentials(" KEYID\n", "hidden\r\n"), parse_destination("/mnt/nas/")):
        settings = OffsiteSettings.checked({**each.to_settings(), "salt": "00", "index_key": "00"})
        assert Destination.from_settings(settings) == each
        assert "hidden" not in f"{each} {each!r} {settings!r}"
    with pytest.raises(OperationError, match="needs an access key"):
        bucket.with_credentials("KEYID", " ")


def test_the_newest_seven_daily_and_four_weekly_backups_are_kept():
    twice_a_day = [half / 2 for half in reversed(range(140))]
    kept = retained(twice_a_day, lambda day: day * DAY, RetentionSettings())
    assert kept == [69.5, 68.5, 67.5, 66.5, 65.5, 64.5, 63.5, 62.5, 55.5, 48.5]
    assert retained(kept, lambda day: day * DAY, RetentionSettings()) == kept
    assert retained([], float, RetentionSettings()) == []


def test_the_copy_keeps_the_newest_backup_and_the_months_of_the_setting_but_no_hourly_backups():
    twice_a_day = [half / 2 for half in reversed(range(140))]
    none = RetentionSettings(daily=0, weekly=0)
    assert retained(twice_a_day, lambda day: day * DAY, none) == [69.5]
    monthly = RetentionSettings(daily=0, weekly=0, monthly=12)
    assert retained(twice_a_day, lambda day: day * DAY, monthly) == [69.5, 58.5, 30.5]


def test_a_wrong_clock_or_a_long_pause_expires_no_more_than_one_backup():
    for newest in (0, 9999):
        assert retained([newest, *range(69, 62, -1)], lambda day: day * DAY, RetentionSettings()) == [
            newest,
            *range(69, 63, -1),
        ]


def test_the_speed_limit_holds_after_a_pause_and_reports_progress(monkeypatch):
    slept = [0.0]
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    reports = []
    pacer = pacing.Pacer(1000, lambda: reports.append(sum(slept)))
    slept.append(500)
    for _ in range(5):
        pacer.sent(25_000)
    assert 600 <= sum(slept) <= 625
    assert len(reports) >= 8


def test_a_missing_mount_or_directory_is_not_written_to(tmp_path, monkeypatch):
    (tmp_path / "fstab").write_text(f"# a comment\nnas:/backups {tmp_path}/my\\040nas nfs\n")
    (tmp_path / "my nas").mkdir()
    monkeypatch.setattr("kairos_sdk.host.fstab.FSTAB", tmp_path / "fstab")
    for name, message in (("my nas", "my nas is not mounted"), ("absent", "does not exist")):
        backend = directory.Directory(tmp_path / name, pacing.Pacer(0, lambda: None))
        with pytest.raises(OperationError, match=message):
            backend.put("a", None)
        with pytest.raises(OperationError, match=message):
            list(backend.files(""))
        with pytest.raises(OperationError, match=message):
            list(backend.get("a"))


@pytest.fixture
def ask(tmp_path):
    """Carry out a store's requests in this process."""
    worker = Worker(parse_destination(str(tmp_path)), pacing.Pacer(0, lambda: None))
    return lambda action, name: worker.answer({"action": action, "name": name}, b"x")


def test_files_get_ordinary_modes_also_on_a_share_that_cannot_sync_a_directory(ask, tmp_path, monkeypatch):
    def sync_only_files(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "fsync", sync_only_files)
    ask("write", "copy/file")
    (tmp_path / "usual").mkdir()
    (tmp_path / "usual/file").touch()
    for name in (".", "file"):
        assert (tmp_path / "copy" / name).stat().st_mode == (tmp_path / "usual" / name).stat().st_mode


def test_a_user_is_told_how_to_read_a_copy_that_only_root_can_read(ask, tmp_path, monkeypatch):
    def deny(path):
        raise PermissionError

    monkeypatch.setattr(directory, "_entries", deny)  # no mode would stop a test that runs as root
    with pytest.raises(OperationError, match=f"sudo chmod -R a.rX {tmp_path}/cluster-"):
        ask("files", "cluster-a/")


@pytest.mark.system
def test_nothing_is_written_below_a_disk_that_is_unmounted_during_a_run(ask, tmp_path):
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", tmp_path], check=True)
    try:
        ask("write", "cluster-a/first")
    finally:
        subprocess.run(["umount", tmp_path], check=True)
    with pytest.raises(OperationError, match="was unmounted"):
        ask("write", "cluster-a/second")
    assert not os.listdir(tmp_path)


async def test_names_and_links_cannot_leave_the_directory(tmp_path):
    (tmp_path / "nas").mkdir()
    (tmp_path / "nas/link").symlink_to(tmp_path)
    os.mkfifo(tmp_path / "nas/pipe")
    async with Store(parse_destination(str(tmp_path / "nas"))) as nas:
        for name in ("../a", str(tmp_path / "a"), "a//b", "link/a"):
            with pytest.raises(OperationError, match=r"not a valid name|symbolic link"):
                await nas.write(name, b"x")
        assert await nas.files() == {}
        assert await nas.read("pipe", 9) is None
    assert os.listdir(tmp_path) == ["nas"]


async def test_a_cancelled_or_hung_request_leaves_the_old_file_and_a_usable_store(tmp_path, monkeypatch):
    async with Store(parse_destination(str(tmp_path)), limit_mbit=0.01) as nas:
        old = await nas.write("a", b"old")
        upload = asyncio.create_task(nas.write("a", bytes(1_000_000)))
        while len(os.listdir(tmp_path)) == 1:  # noqa: ASYNC110 - another process writes the draft
            await asyncio.sleep(0.01)
        upload.cancel()
        await asyncio.wait([upload])
        assert await nas.files() == {"a": 3}
        os.kill(nas._process.pid, signal.SIGSTOP)
        with monkeypatch.context() as patch:
            patch.setattr(store, "STALL_TIMEOUT", 0.01)
            with pytest.raises(OperationError, match="has not answered"):
                await nas.files()
        assert await nas.verify("a", old)
        await nas.write("b", b"")
    assert sorted(os.listdir(tmp_path)) == ["a", "b"]


async def test_an_unexpected_error_of_the_child_is_named_without_its_text(tmp_path):
    async with Store(parse_destination(str(tmp_path))) as nas:
        with pytest.raises(OperationError, match=r"unexpected ValueError\. Please report"):
            await nas.put("a", tmp_path / "null\0byte")
        assert await nas.files() == {}
