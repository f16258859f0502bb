"""Reads single files from repositories that real restic has written, and from forged ones."""

import hashlib
import json
import os
import subprocess
from types import SimpleNamespace

import pytest
from kairos_volumes.catalog.origins import Origins
from kairos_volumes.cli.fetching import _select, choose_for_reading
from kairos_volumes.record import format_files
from kairos_volumes.single_files import encryption, saving, snapshot
from kairos_volumes.single_files.saving import save
from kairos_volumes.single_files.snapshot import DIRECTORY, FILE, LINK, Entry, Snapshot

from kairos_core import ControlError
from kairos_sdk.blobs.store import Blob
from kairos_testing.volumes import fetch_restic
from plugins.volumes.tests.records import signed_record
from plugins.volumes.tests.test_export_plan import STRANGER, backup, volume

NAMES = [
    "plain",
    ".hidden/a b",
    'quote"\\n',
    "line\nbreak\x1b\x7f",
    "größe\u200b😀\U000e0001",
    "bytes\udcff\udcc3",
    "*",
]


def blob_of(content):
    return Blob(hashlib.sha256(content).hexdigest(), len(content))


@pytest.fixture(scope="module", params=[("2", "auto"), ("2", "off"), ("1", "auto")], ids="-".join)
def made(request, tmp_path_factory):
    """The directory `data`, and the files of its backup by their hash."""
    top = tmp_path_factory.mktemp("restic")
    data = top / "data"
    for name in (".hidden", "empty"):
        (data / name).mkdir(parents=True)
    for name in NAMES:
        (data / name).write_bytes(os.fsencode(name) * 100)
    (data / "plain").chmod(0o6777)
    os.utime(data / "plain", (10**9, 10**9))
    (data / "large").write_bytes(os.urandom(30_000_000))
    (data / "nothing").touch()
    with (data / "sparse").open("wb") as file:
        file.seek(20_000_000)
        file.write(b"end")
    (data / ".hidden/inside").symlink_to("../bytes\udcff\udcc3")
    (data / "outside").symlink_to("/etc")
    os.mkfifo(data / "pipe")
    version, compression = request.param
    for words in (("init", f"--repository-version={version}"), ("backup", "data", f"--compression={compression}")):
        command = [fetch_restic(), "--no-cache", "--pack-size=4", "--repo=repository", *words]
        subprocess.run(command, cwd=top, env={"RESTIC_PASSWORD": "secret"}, check=True, capture_output=True)
    found = [path for path in top.glob("repository/*/**/*") if path.is_file()]
    files = {f"{path.relative_to(top).parts[1]}/{path.name}": path.read_bytes() for path in found}
    listed = format_files({path: blob_of(content) for path, content in files.items()})
    contents = {blob_of(content): content for content in (listed, *files.values())}
    return SimpleNamespace(data=data, record=signed_record(files=blob_of(listed)), contents=contents)


def fetch(made, output, *paths):
    """Return the result, and the files of the repository that were loaded for it."""
    loaded = []
    opened = Snapshot(made.record, b"secret", lambda blob: loaded.append(blob) or made.contents[blob])
    return save(opened, _select(opened, paths), output, lambda _: None), loaded


@pytest.mark.system
def test_all_files_come_back_and_each_pack_is_loaded_once(made, tmp_path):
    result, loaded = fetch(made, tmp_path)
    assert (result.failed, set(result.skipped)) == ({}, {"outside", "pipe"})
    assert set(os.listdir(tmp_path)) == set(os.listdir(made.data)) - set(result.skipped)
    for name in (*NAMES, "large", "nothing", "sparse", ".hidden/inside"):
        assert (tmp_path / name).read_bytes() == (made.data / name).read_bytes()
    assert (tmp_path / "sparse").stat().st_blocks < 4000
    assert ((tmp_path / "plain").stat().st_mode & 0o7777, (tmp_path / "plain").stat().st_mtime) == (0o700, 10**9)
    assert len(loaded) == len(set(loaded))


@pytest.mark.system
def test_one_file_needs_one_pack_and_replaces_nothing(made, tmp_path):
    result, loaded = fetch(made, tmp_path, "/./plain")
    assert (result.count, os.listdir(tmp_path)) == (1, ["plain"])
    assert sum(blob.size > 100_000 for blob in loaded) <= 1
    (tmp_path / "plain").write_text("mine")
    with pytest.raises(ControlError, match="plain' exists"):
        fetch(made, tmp_path, "nothing", "plain")
    with pytest.raises(ControlError, match="has no 'plai', 'outside/passwd'"):
        fetch(made, tmp_path, "nothing", "plai", "outside/passwd")
    assert [each.read_text() for each in tmp_path.iterdir()] == ["mine"]
    assert fetch(made, tmp_path, ".hidden/a b", ".hidden/")[0].count == 2


@pytest.mark.system
def test_damaged_data_and_a_wrong_password_leave_no_file(made, tmp_path):
    def load(blob):
        return bytes(blob.size) if blob == max(made.contents, key=lambda each: each.size) else made.contents[blob]

    with pytest.raises(ControlError, match="fails its authentication"):
        Snapshot(made.record, b"wrong", load)
    opened = Snapshot(made.record, b"secret", load)
    with pytest.raises(ControlError, match="fails its authentication"):
        save(opened, _select(opened, ()), tmp_path, lambda _: None)
    assert os.listdir(tmp_path) == []


@pytest.mark.system
def test_the_number_of_entries_is_limited(made, tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot, "MAX_MEMORY", 1000)
    with pytest.raises(ControlError, match="too many files"):
        fetch(made, tmp_path)


@pytest.mark.parametrize("name", ["", ".", "..", "../x", "/etc", r"\x2e\x2e", r"a\u002fb", r"a\x00"])
def test_a_name_cannot_be_a_path(name):
    with pytest.raises(ValueError, match="no file can have"):
        snapshot._entry("", {"name": name, "type": FILE, "mtime": "2026-01-01T00:00:00Z"})


def test_neither_a_key_nor_compressed_data_can_exhaust_the_memory(monkeypatch):
    with pytest.raises(ValueError, match="too much"):
        encryption.master_key(json.dumps({"N": 1 << 30, "r": 8, "p": 1}).encode(), b"")
    monkeypatch.setattr(encryption, "MAX_PLAIN", 1000)
    with pytest.raises(ValueError, match="too large"):
        encryption.decompress(encryption.zstd.compress(bytes(2000)))


def write(output, *entries):
    """Save empty files, directories and links, given as (path, kind, target)."""
    entries = [Entry(path, kind, 0, 0, 0, (), target) for path, kind, target in entries]
    return save(SimpleNamespace(read_chunks=lambda _: ()), entries, output, lambda _: None)


@pytest.mark.parametrize("target", ["/etc", "../..", "../up/../..", "../up/..", "./../..", ""])
def test_a_link_that_may_lead_out_is_skipped(tmp_path, target):
    result = write(tmp_path, ("up", LINK, "."), ("a/link", LINK, target))
    assert (list(result.skipped), os.listdir(tmp_path)) == (["a/link"], ["up"])


def test_nothing_is_written_through_a_link_or_twice(tmp_path):
    for name in ("output", "outside"):
        (tmp_path / name).mkdir()
    (tmp_path / "output/local").symlink_to(tmp_path / "outside")
    entries = [("local/file", FILE, ""), ("a", LINK, "local"), ("a/b", DIRECTORY, ""), *[("twice", FILE, "")] * 2]
    assert set(write(tmp_path / "output", *entries).failed) == {"local/file", "a/b", "twice"}
    assert os.listdir(tmp_path / "outside") == []


def test_names_with_a_meaning_on_windows_are_refused_there(tmp_path, monkeypatch):
    monkeypatch.setattr(saving, "sys", SimpleNamespace(platform="win32"))
    bad = {"..\\x", "C:x", "a/nul", "CON.txt", "com1/a", "dot./a", "space "}
    assert set(write(tmp_path, *((name, FILE, "") for name in (*bad, "console.txt"))).failed) == bad
    assert os.listdir(tmp_path) == ["console.txt"]


def test_an_invented_backup_is_never_the_default():
    real, planted = backup(), backup(author=STRANGER, holder=STRANGER, time=9000)
    for volumes in ([volume()], []):
        origins = Origins(volumes, ())
        assert choose_for_reading(origins, [planted, real], "default/db", None) == real
        assert choose_for_reading(origins, [planted, real], "default/db", planted.record.id) == planted
        with pytest.raises(ControlError, match="Name one with --backup"):
            choose_for_reading(origins, [planted], "default/db", None)


def test_after_a_break_the_command_offers_both_backups():
    before = backup(time=1)
    after = backup(time=2, break_reason="its disk is new", before_break=before.record.id)
    with pytest.raises(ControlError, match=f"(?s)disk is new.*--backup {before.record.id}.*--backup {after.record.id}"):
        choose_for_reading(Origins([volume()], ()), [after, before], "default/db", None)
