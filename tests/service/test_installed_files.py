from __future__ import annotations

import errno
from pathlib import Path

import pytest

from kairos_core import EngineError
from kairos_sdk.service.definition import File, Home
from kairos_sdk.service.installed_files import Disk

UNIT = "/etc/systemd/system/example.service"
HOME = Home("/var/lib/kairos/engine_example", "/etc/example")


def test_installing_a_file_tightens_its_existing_permissions(tmp_path: Path) -> None:
    disk, file = Disk(HOME, tmp_path), File(UNIT, "text", 0o600)
    disk.converge([file])
    written = disk.path(UNIT)
    assert (written.read_text(), written.stat().st_mode & 0o7777) == ("text", 0o600)
    written.chmod(0o644)
    disk.converge([file])
    assert written.stat().st_mode & 0o7777 == 0o600


def test_unchanged_files_are_not_written_again(tmp_path: Path) -> None:
    disk, file = Disk(HOME, tmp_path), File(UNIT, "text")
    disk.converge([file])
    before = disk.path(UNIT).stat().st_ino
    Disk(HOME, tmp_path).converge([file])
    assert disk.path(UNIT).stat().st_ino == before


def test_a_replaced_file_is_restored_on_removal(tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path)
    unit = disk.path(UNIT)
    unit.parent.mkdir(parents=True)
    unit.write_text("of the distribution")
    disk.converge([File(UNIT, "ours")])
    disk.converge([File(UNIT, "ours, changed")])
    assert unit.read_text() == "ours, changed"
    disk.converge([])
    assert unit.read_text() == "of the distribution"
    assert disk.state().files == ()


def test_service_cleanup_deletes_its_logs_and_state_file_but_no_unrelated_files(tmp_path: Path) -> None:
    disk = Disk(HOME, tmp_path)
    disk.remember(service="example")
    for name in ("/var/log/example.log", "/var/log/example.log.1", "/var/log/other.log", "/etc/example/theirs"):
        disk.write(File(name, "text"))
    disk.forget()
    left = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file() or not [*path.iterdir()]}
    assert left == {"etc/example/theirs", "var/log/other.log", "var/lib/kairos"}
    disk.forget()


def test_the_error_for_a_service_state_file_with_unknown_content_says_what_to_do(tmp_path: Path) -> None:
    record = Disk(HOME, tmp_path).path(f"{HOME.state}/state.json")
    record.parent.mkdir(parents=True)
    for text in ("[]", '{"files": 1}', '{"files": [], "unknown": 1}'):
        record.write_text(text)
        with pytest.raises(EngineError, match="remove the record"):
            Disk(HOME, tmp_path).state()


def test_the_error_for_an_unwritable_path_names_the_file(tmp_path: Path) -> None:
    (tmp_path / "etc").write_text("a file where a directory should be")
    with pytest.raises(EngineError, match=r"cannot write .*example\.service"):
        Disk(HOME, tmp_path).converge([File(UNIT, "text")])


def test_the_repr_of_a_file_hides_its_content() -> None:
    assert "hidden" not in repr(File(UNIT, "hidden"))


def test_on_a_full_disk_a_file_is_overwritten_if_the_new_content_fits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    disk = Disk(HOME, tmp_path)
    disk.converge([File("/etc/unit", "new, longer arguments")])
    monkeypatch.setattr("kairos_sdk.service.installed_files.replace_file", refuse)
    disk.converge([File("/etc/unit", "old")])
    disk.remember(running="digest")
    for file in (File("/etc/unit", "x" * 1_000_000), File("/etc/unit", "other mode", 0o400), File("/etc/new", "")):
        with pytest.raises(EngineError, match="Is the disk full"):
            disk.write(file)
    assert (disk.read("/etc/unit"), disk.state().running) == ("old", "digest")


def test_a_repeated_removal_keeps_the_file_that_the_first_one_restored(tmp_path: Path) -> None:
    disk = Disk(Home(state="/state", settings="/settings"), tmp_path)
    disk.write(File("/settings/config", "the user's"))
    disk.converge([File("/settings/config", "ours")])
    disk.remove_installed()
    disk.remove_installed()
    assert disk.read("/settings/config") == "the user's"


def test_a_read_only_disk_is_an_error_only_if_a_file_must_change(tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    disk = Disk(HOME, tmp_path)
    disk.converge([File(UNIT, "text")])
    monkeypatch.setattr("kairos_sdk.service.installed_files.replace_file", refuse)
    disk.converge([File(UNIT, "text")])
    with pytest.raises(EngineError, match="Read-only"):
        disk.converge([File(UNIT, "other")])
