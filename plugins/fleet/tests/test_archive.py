"""The file format of a backup: a damaged, foreign or malicious file gives a clear error and writes nothing."""

from __future__ import annotations

import gzip
import io
import json
import os
import tarfile
import tracemalloc
from pathlib import Path

import pyrage
import pytest
from kairos_fleet.backup import archive

from kairos_core import Identity
from kairos_sdk.errors import OperationError

OPERATOR = Identity(b"o" * 32).peer_id.public_key
DATA = os.urandom(200_000)


@pytest.fixture
def files(tmp_path: Path) -> Path:
    (tmp_path / "files").mkdir()
    (tmp_path / "files/state.db").write_bytes(DATA)
    (tmp_path / "files/token").write_text("secret")
    return tmp_path / "files"


@pytest.fixture
def backup(files: Path) -> tuple[Path, str]:
    return files.with_name("backup.age"), archive.pack(files, files.with_name("backup.age"), OPERATOR, {"time": 7})


def refusal(path: Path, key: str) -> str:
    before = set(path.parent.iterdir())
    with pytest.raises(OperationError) as error:
        archive.read(path, [key], path.with_name("restored"))
    assert set(path.parent.iterdir()) == before
    return str(error.value)


def test_a_backup_unpacks_into_private_files(backup) -> None:
    path, key = backup
    assert archive.read(path, [key], path.with_name("restored"))["key"] == key
    assert (path.with_name("restored") / "state.db").read_bytes() == DATA
    modes = [each.stat().st_mode & 0o777 for each in (path, path.with_name("restored"), path.parent / "restored/token")]
    assert modes == [0o600, 0o700, 0o600]


@pytest.mark.parametrize("length", [0, 10, 150, 400, 65_536, 150_000, -17, -1])
def test_a_truncated_backup_is_refused(backup, length: int) -> None:
    path, key = backup
    path.write_bytes(path.read_bytes()[:length])
    assert "truncated or damaged" in refusal(path, key)


def test_a_huge_header_is_refused_before_it_is_parsed(backup, monkeypatch) -> None:
    path, key = backup
    path.write_bytes(b"age-encryption.org/v1\n" + b"-> x y\nQQ\n" * 30_000)
    monkeypatch.delattr(pyrage, "decrypt_io")
    assert "truncated or damaged" in refusal(path, key)


def test_a_backup_can_be_encrypted_again_as_text(backup) -> None:
    path, key = backup
    identity = pyrage.x25519.Identity.from_str(key)
    content = pyrage.decrypt(path.read_bytes(), [identity])
    path.write_bytes(pyrage.encrypt(content, [identity.to_public()], armored=True))
    assert archive.read(path, [key])["key"] == key


@pytest.mark.parametrize("offset", [3, 1000, 150_000, -1, None])
def test_an_altered_or_extended_backup_is_refused(backup, offset: int | None) -> None:
    path, key = backup
    data = bytearray(path.read_bytes())
    if offset is None:
        data += b"more"
    else:
        data[offset] ^= 1
    path.write_bytes(data)
    assert "truncated or damaged" in refusal(path, key)


def test_the_error_for_a_wrong_backup_key_names_the_key_as_the_cause(backup) -> None:
    assert "encrypted for another key" in refusal(backup[0], str(pyrage.x25519.Identity.generate()))
    assert refusal(backup[0], "AGE-SECRET-KEY-1X") == "the key of the backup is not a valid age key"
    assert "No such file" in refusal(backup[0].with_name("missing"), backup[1])


def test_unpacking_never_replaces_existing_files(backup, files: Path) -> None:
    (files / "token").write_text("newer")
    with pytest.raises(OperationError, match="not empty"):
        archive.read(backup[0], [backup[1]], files)
    assert (files / "token").read_text() == "newer"


@pytest.mark.parametrize(
    ("names", "kind", "manifest", "reason"),
    [
        (["snapshot/../../escape"], tarfile.REGTYPE, {}, "damaged"),
        (["snapshot/.."], tarfile.REGTYPE, {}, "damaged"),
        (["/etc/escape"], tarfile.REGTYPE, {}, "damaged"),
        (["snapshot/link"], tarfile.SYMTYPE, {"size": 0}, "damaged"),
        (["snapshot/a", "snapshot/a"], tarfile.REGTYPE, {"size": 2}, "damaged"),
        (["snapshot/a", "snapshot/b"], tarfile.REGTYPE, {}, "damaged"),
        (["snapshot/a"], tarfile.REGTYPE, {"size": 2}, "damaged"),
        ([], tarfile.REGTYPE, {"size": 0}, "damaged"),
        (["snapshot/a"], tarfile.REGTYPE, {"size": "1"}, "damaged"),
        (["snapshot/a"], tarfile.REGTYPE, {"size": 1 << 60}, "Free some space"),
        (["snapshot/a"], tarfile.REGTYPE, {"format": 2}, "Upgrade Kairos"),
    ],
)
def test_an_archive_that_kairos_did_not_write_is_refused(tmp_path: Path, names, kind, manifest, reason) -> None:
    text, content = json.dumps({"format": 1, "time": 1, "size": 1, **manifest}).encode(), io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        tar.addfile(archive._header("backup.json", len(text), 0), io.BytesIO(text))
        for name in names:
            header = archive._header(name, int(kind == tarfile.REGTYPE), 0)
            header.type = kind
            tar.addfile(header, io.BytesIO(b"x"))
    key = pyrage.x25519.Identity.generate()
    (tmp_path / "a.age").write_bytes(pyrage.encrypt(gzip.compress(content.getvalue()), [key.to_public()]))
    assert reason in refusal(tmp_path / "a.age", str(key))


def test_a_full_disk_stops_packing_with_the_reason(files: Path) -> None:
    with pytest.raises(OperationError, match="No space left on device"):
        archive.pack(files, Path("/dev/full"), OPERATOR, {"time": 7})


def test_an_unreadable_file_stops_packing_with_the_reason(files: Path) -> None:
    (files / "zz").mkdir()
    with pytest.raises(OperationError, match="Is a directory"):
        archive.pack(files, files.with_name("a.age"), OPERATOR, {"time": 7})


def test_a_large_snapshot_is_packed_and_read_in_little_memory(files: Path) -> None:
    os.truncate(files / "state.db", 30_000_000)
    tracemalloc.start()
    try:
        key = archive.pack(files, files.with_name("a.age"), OPERATOR, {"time": 7})
        assert archive.read(files.with_name("a.age"), [key])["size"] == 30_000_006
        assert tracemalloc.get_traced_memory()[1] < 3_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("kind", [tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK])
def test_a_large_tar_extension_header_is_refused_without_reading_it(tmp_path: Path, kind: bytes) -> None:
    header, key = archive._header("extension", 20_000_000, 0), pyrage.x25519.Identity.generate()
    header.type = kind
    content = gzip.compress(header.tobuf() + bytes(header.size), 1)
    (tmp_path / "a.age").write_bytes(pyrage.encrypt(content, [key.to_public()]))
    tracemalloc.start()
    try:
        assert "damaged" in refusal(tmp_path / "a.age", str(key))
        assert tracemalloc.get_traced_memory()[1] < 3_000_000
    finally:
        tracemalloc.stop()
