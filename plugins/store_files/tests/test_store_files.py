"""Tests that the `files` store never loses saved changes, and never discards a journal file silently."""

from __future__ import annotations

import fcntl
import logging
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_store_files import FilesStore
from kairos_store_files.file import MIN_LOG

from kairos_core import StoreBatch, StoreError
from kairos_core.registry.registry import load_plugins
from kairos_testing.disks import (
    check_files_are_private,
    check_full_disk,
    check_second_agent_is_refused,
    full,
    small_disk,
)
from kairos_testing.kills import check_survives_kills
from kairos_testing.repeats import repeats
from kairos_testing.stores import check_ledger_store

ONE = StoreBatch(put=(("role", "a", b"signed"),))
SIZE = 500


@pytest.fixture
def store(tmp_path: Path) -> Iterator[FilesStore]:
    store = FilesStore(directory=tmp_path)
    yield store
    store.close()


def batch(number: int, size: int = SIZE) -> StoreBatch:
    return StoreBatch(put=(("b", str(number), f"{number};".encode().ljust(size, b".")),))


def saved(directory: Path, *batches: StoreBatch) -> Path:
    """Save the batches of changes in order, close the store, and return the path of its journal file."""
    store = FilesStore(directory=directory)
    store.load()
    for each in batches:
        store.save(each)
    store.close()
    return store.path


def loaded(directory: Path) -> list[bytes]:
    store = FilesStore(directory=directory)
    try:
        return sorted(store.load())
    finally:
        store.close()


def entries(*numbers: int) -> list[bytes]:
    return sorted(signed for number in numbers for *_, signed in batch(number).put)


def test_the_files_store_passes_the_conformance_checks(tmp_path: Path) -> None:
    check_ledger_store(lambda: FilesStore(directory=tmp_path))


def test_the_store_plugin_is_registered_under_the_name_files(tmp_path: Path) -> None:
    offer = load_plugins().get("ledger_store", "files")
    assert offer.distribution == "kairos-store-files"
    assert list(offer.create({}, directory=tmp_path).load()) == []


def test_the_store_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    check_files_are_private(FilesStore, tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == {"ledger.journal", "ledger.lock"}


def test_a_second_agent_cannot_use_the_same_state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kairos_store_files.store.LOCK_WAIT", 0.01)
    check_second_agent_is_refused(FilesStore, tmp_path)


# -- recovery after a crash


def test_a_truncated_last_write_is_discarded_and_earlier_writes_are_kept(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = saved(tmp_path, batch(1), batch(2))
    whole = path.read_bytes()
    saved(tmp_path, batch(3, size=40))
    longer = path.read_bytes()
    for length in range(len(whole) + 1, len(longer)):
        path.write_bytes(longer[:length])
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            assert loaded(tmp_path) == entries(1, 2)
        (note,) = caplog.messages
        assert "of an incomplete write" in note
        assert f"ended in {length - len(whole)} bytes" in note
        assert path.read_bytes() == whole, "the tail is cut off"


@given(junk=st.binary(max_size=200))
@settings(max_examples=100, deadline=None)
def test_garbage_at_the_end_of_the_journal_does_not_lose_earlier_batches(
    tmp_path_factory: pytest.TempPathFactory, junk: bytes
) -> None:
    """After a power failure, the last blocks may hold anything: zeros, or old disk content."""
    directory = tmp_path_factory.mktemp("store")
    path = saved(directory, batch(1), batch(2))
    with path.open("ab") as file:
        file.write(junk)
    assert loaded(directory) == entries(1, 2)


def test_a_ledger_value_is_never_mistaken_for_a_journal_record(tmp_path: Path) -> None:
    """A member may write anything into the ledger, also the bytes of another node's journal."""
    other = tmp_path / "other"
    other.mkdir()
    forged = saved(other, batch(66)).read_bytes()
    path = saved(tmp_path, batch(1))
    saved(tmp_path, StoreBatch(put=(("b", "2", forged + b"." * 100),)))
    path.write_bytes(path.read_bytes()[:-50])
    assert loaded(tmp_path) == entries(1)


def test_saving_works_after_an_incomplete_last_write_is_removed(tmp_path: Path) -> None:
    path = saved(tmp_path, batch(1), batch(2))
    path.write_bytes(path.read_bytes()[:-1])
    store = FilesStore(directory=tmp_path)
    store.save(batch(3))  # without a load before it
    store.close()
    assert loaded(tmp_path) == entries(1, 3)


def test_a_temporary_file_left_by_an_interrupted_compaction_is_ignored(tmp_path: Path) -> None:
    path = saved(tmp_path, batch(1))
    path.with_name("ledger.journal.new").write_bytes(path.read_bytes()[:60])
    assert loaded(tmp_path) == entries(1)
    store = FilesStore(directory=tmp_path)
    for _ in range(3):
        store.save(batch(2, size=MIN_LOG // 2))
    store.close()
    assert len(loaded(tmp_path)) == 2
    assert not path.with_name("ledger.journal.new").exists()


def test_a_temporary_file_left_by_an_interrupted_journal_creation_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "ledger.journal.new").write_bytes(b"half")
    assert loaded(tmp_path) == []


@pytest.mark.system
def test_killing_the_process_loses_no_saved_changes(tmp_path: Path) -> None:
    kills = repeats(20, 200)
    assert check_survives_kills("kairos_store_files:FilesStore", tmp_path, kills) > 5 * kills, (
        "too few batches were saved"
    )


# -- compaction


def test_compaction_keeps_the_journal_size_proportional_to_its_entries(store: FilesStore) -> None:
    big = MIN_LOG // 4
    for number in range(100):
        store.save(batch(number % 8, size=big))
        assert store.path.stat().st_size <= 2 * 9 * big + MIN_LOG
    assert len(store.load()) == 8
    store.close()
    assert len(store.load()) == 8


def test_the_snapshot_of_a_large_ledger_is_split_into_several_journal_records(tmp_path: Path) -> None:
    for number in range(30):
        saved(tmp_path, batch(number, size=MIN_LOG // 5))
    assert loaded(tmp_path) == sorted(batch(number, size=MIN_LOG // 5).put[0][2] for number in range(30))


def test_a_journal_deleted_while_the_agent_runs_is_recreated(store: FilesStore, tmp_path: Path) -> None:
    store.save(batch(1))
    store.path.unlink()
    store.save(batch(2))
    store.close()
    assert loaded(tmp_path) == entries(1, 2)


# -- damage -------------------------------------------------------------------------------------------------------


def flip(content: bytes, at: int) -> bytes:
    return content[:at] + bytes([content[at] ^ 0x40]) + content[at + 1 :]


def with_damage(path: Path, damage: str) -> list[int]:
    """Corrupt one part of the test journal, and return the ledger entries that stay intact."""
    whole = path.read_bytes()
    places = {number: whole.index(f"{number};".encode()) for number in range(5)}
    harmed, rescued = {
        "empty": (b"", []),
        "random": (os.urandom(8192), []),
        "head": (flip(whole, 14), []),
        "snapshot": (flip(whole, places[0] + 100), [2, 3, 4]),
        "snapshot breaks off": (whole[: places[1] + 10], []),
        "a batch in the middle": (flip(whole, places[3] + 100), [0, 1, 2, 4]),
        "a length in the middle": (flip(whole, places[3] - 25), [0, 1, 2, 4]),
        "a hole": (whole[: places[2]] + bytes(100) + whole[places[2] + 100 :], [0, 1, 3, 4]),
        "bytes are missing": (whole[: places[2] + 20] + whole[places[2] + 60 :], [0, 1, 3, 4]),
    }[damage]
    path.write_bytes(harmed)
    return rescued


DAMAGES = [
    *("empty", "random", "head", "snapshot", "snapshot breaks off", "a hole", "bytes are missing"),
    *("a batch in the middle", "a length in the middle"),
]


@pytest.fixture
def filled(tmp_path: Path) -> Path:
    """A journal file with entries 0 and 1 in its snapshot, and entries 2, 3 and 4 in one appended batch each."""
    store = FilesStore(directory=tmp_path)
    store.save(StoreBatch(put=(*batch(0).put, *batch(1).put)))
    store.path.unlink()
    for number in (2, 3, 4):
        store.save(batch(number))
    store.close()
    return store.path


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_journal_is_backed_up_and_its_intact_entries_are_kept(
    filled: Path, damage: str, tmp_path: Path
) -> None:
    rescued = with_damage(filled, damage)
    harmed = filled.read_bytes()
    store = FilesStore(directory=tmp_path)
    remaining = f"{len(rescued)} intact entries" if rescued else "an empty ledger"
    pattern = rf"is damaged \(.+\) and was renamed to ledger\.journal\.damaged-20.*continues with {remaining}"
    with pytest.raises(StoreError, match=pattern):
        store.load()
    (aside,) = tmp_path.glob("ledger.journal.damaged-*Z")
    assert aside.read_bytes() == harmed
    assert stat.S_IMODE(aside.stat().st_mode) == 0o600
    assert sorted(store.load()) == entries(*rescued)
    store.save(batch(9))
    store.close()
    assert loaded(tmp_path) == entries(*rescued, 9)


def test_two_journals_damaged_in_the_same_second_get_different_backup_names(tmp_path: Path) -> None:
    for _ in range(3):
        (tmp_path / "ledger.journal").write_bytes(b"not a journal, not by far" * 100)
        store = FilesStore(directory=tmp_path)
        with pytest.raises(StoreError):
            store.load()
        store.close()
    assert len(list(tmp_path.glob("ledger.journal.damaged-*"))) == 3


def test_a_damaged_journal_is_copied_if_hard_links_are_unsupported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, filled: Path
) -> None:
    def refuse(source: Path, target: Path) -> None:
        raise PermissionError(1, "Operation not permitted")  # the error of vfat

    monkeypatch.setattr(os, "link", refuse)
    with_damage(filled, "a hole")
    harmed = filled.read_bytes()
    with pytest.raises(StoreError, match="was renamed to"):
        loaded(tmp_path)
    (aside,) = tmp_path.glob("ledger.journal.damaged-*")
    assert aside.read_bytes() == harmed


def test_saving_to_a_damaged_journal_fails_and_leaves_the_file_in_place(tmp_path: Path) -> None:
    path = tmp_path / "ledger.journal"
    path.write_bytes(b"x" * 5000)
    with pytest.raises(StoreError, match="Restart the agent"):
        FilesStore(directory=tmp_path).save(ONE)
    assert path.read_bytes() == b"x" * 5000


def test_a_file_in_a_newer_format_is_always_rejected_and_not_modified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kairos_store_files.journal.FORMAT", 2)
    path = saved(tmp_path, batch(1))
    monkeypatch.undo()
    content = path.read_bytes()
    store = FilesStore(directory=tmp_path)
    for call in (store.load, store.load, lambda: store.save(ONE)):
        with pytest.raises(StoreError, match="has format 2, written by a newer"):
            call()
    store.close()
    assert path.read_bytes() == content
    assert len(list(tmp_path.glob("*damaged*"))) == 0


def test_the_error_for_a_missing_directory_shows_its_path(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match=r"the ledger cannot be read: No such file or directory: .*gone"):
        FilesStore(directory=tmp_path / "gone").load()


@given(position=st.integers(0, 2**16), junk=st.binary(min_size=1, max_size=64))
@settings(max_examples=40, deadline=None)
def test_a_corrupted_journal_returns_only_entries_that_were_saved(
    tmp_path_factory: pytest.TempPathFactory, position: int, junk: bytes
) -> None:
    directory = tmp_path_factory.mktemp("store")
    path = saved(directory, *[batch(number) for number in range(20)])
    content = bytearray(path.read_bytes())
    content[position % len(content) : position % len(content) + len(junk)] = junk
    path.write_bytes(content)
    store = FilesStore(directory=directory)
    try:
        store.load()
    except StoreError as error:
        assert "was renamed to" in str(error)
    # The junk corrupts at most two adjacent records, or the header and so everything.
    assert set(store.load()) <= set(entries(*range(20)))
    store.close()


# -- the disk -----------------------------------------------------------------------------------------------------


def test_a_failed_save_changes_nothing_and_can_be_retried(
    store: FilesStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(handle: int) -> None:
        raise OSError(5, "Input/output error")

    store.save(batch(1))
    monkeypatch.setattr(os, "fdatasync", fail)
    for number in (2, 3):
        with pytest.raises(StoreError, match=r"cannot be saved: Input/output error: .*dmesg"):
            store.save(batch(number))
    assert store.load() == entries(1)
    monkeypatch.undo()
    store.save(batch(3))
    store.close()
    assert loaded(tmp_path) == entries(1, 3)


def test_a_save_succeeds_even_if_journal_compaction_fails(
    store: FilesStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(handle: int) -> None:
        raise OSError(28, "No space left on device")

    store.load()
    monkeypatch.setattr(os, "fsync", fail)
    for number in range(5):
        store.save(batch(number, size=MIN_LOG // 2))
    assert "cannot be compacted and keeps growing: the disk of" in caplog.text
    assert len(caplog.messages) == 2, "it is not tried at each batch"
    monkeypatch.undo()
    for number in range(5, 8):
        store.save(batch(number, size=MIN_LOG // 2))
    assert store.path.stat().st_size < 4.6 * MIN_LOG
    store.close()
    assert len(loaded(tmp_path)) == 8


@pytest.mark.system
def test_a_full_disk_fails_the_save_without_losing_earlier_changes(tmp_path: Path) -> None:
    with small_disk(tmp_path) as disk:
        check_full_disk(FilesStore, disk, least=100)


@pytest.mark.system
def test_recovery_of_a_damaged_journal_is_retried_until_the_disk_has_space(tmp_path: Path) -> None:
    with small_disk(tmp_path) as disk:
        path = saved(disk, *[batch(number) for number in range(20)])
        path.write_bytes(flip(path.read_bytes(), 3000))
        store = FilesStore(directory=disk)
        with full(disk):
            for _ in range(2):
                with pytest.raises(StoreError, match="full"):
                    store.load()
        with pytest.raises(StoreError, match="was renamed to"):
            store.load()
        assert len(store.load()) == 19
        assert len(list(disk.glob("*damaged*"))) == 1
        store.close()


def test_the_directory_stays_locked_when_the_journal_is_replaced(store: FilesStore) -> None:
    store.save(batch(1))
    store.path.unlink()
    store.save(batch(2))
    with store.path.with_name("ledger.lock").open("rb") as lock, pytest.raises(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
