"""For authors of on-disk ledger stores: checks of file permissions, locking and full disks.

def test_my_store_on_a_full_disk(tmp_path):  # as root: it mounts a small disk
    with small_disk(tmp_path) as disk:
        check_full_disk(MyStore, disk)
"""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from kairos_core.errors import StoreError
from kairos_core.interfaces import LedgerStore, StoreBatch

Make = Callable[[Path], LedgerStore]
"""Creates a store in a directory."""

DAMAGES: Mapping[str, Callable[[bytes], bytes]] = {
    "nul": lambda content: bytes(len(content)),
    "empty": lambda content: b"",
    "cut": lambda content: content[: len(content) // 2],
    "nul-tail": lambda content: content[: len(content) // 2].ljust(len(content), b"\0"),
}
"""The ways in which a power cut damages a file, if the disk has confirmed a flush too early."""

_ONE = StoreBatch(put=(("role", "a", b"signed"),))
_BIG = StoreBatch(put=(("b", "big", b"x" * 60_000),))


@contextmanager
def small_disk(directory: Path) -> Iterator[Path]:
    """Mount a disk of 256 KiB below a directory. Needs root."""
    disk = directory / f"disk-{uuid.uuid4().hex[:8]}"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "kairos-test", disk], check=True)
    try:
        yield disk
    finally:
        subprocess.run(["umount", disk], check=True)


@contextmanager
def full(disk: Path) -> Iterator[None]:
    """Fill a disk completely for the duration of the context."""
    ballast = disk / "ballast"
    with suppress(OSError):
        ballast.write_bytes(bytes(1 << 20))
    try:
        yield
    finally:
        ballast.unlink()


def check_files_are_private(make: Make, directory: Path) -> None:
    """Check that creating a store object touches no file, and that the store's files get mode 0600 with any umask."""
    store = make(directory)
    assert not list(directory.iterdir()), "a store must touch no file before its first call"
    before = os.umask(0)
    try:
        store.save(_ONE)
    finally:
        os.umask(before)
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()}
    store.close()
    assert modes, "a store on a disk must write files"
    assert set(modes.values()) == {0o600}, f"others may read the ledger: {modes}"


def check_second_agent_is_refused(make: Make, directory: Path) -> None:
    """Check that a second store cannot use a directory until the first is closed."""
    first = make(directory)
    second = make(directory)
    first.save(_ONE)
    for call in (second.load, lambda: second.save(_ONE)):
        message = _error(call)
        assert "another process holds" in message, message
        assert "Stop the second agent" in message, message
    first.close()
    assert list(second.load()) == [b"signed"], "the second store must work after the first is closed"
    second.close()


def check_full_disk(make: Make, disk: Path, least: int = 5) -> None:
    """Check that a store loses no acknowledged write when its small disk fills up, and can save again later.

    The disk must hold more than `least` batches of 500 bytes. Raises AssertionError.
    """
    for check in (_check_first_start, partial(_check_until_full, least), _check_room_again):
        directory = disk / "ledger"
        directory.mkdir()
        check(make, directory, disk)
        shutil.rmtree(directory)


def _check_first_start(make: Make, directory: Path, disk: Path) -> None:
    store = make(directory)
    with full(disk):
        _error(store.load)
        # A lock file or a temporary file does not count as a partial ledger.
        left = [path.name for path in directory.iterdir() if path.suffix not in (".lock", ".new")]
        assert not left, f"a first start on a full disk must leave no partial ledger: {left}"
    assert list(store.load()) == [], "the store must start once there is free space"
    store.close()


def _check_until_full(least: int, make: Make, directory: Path, _disk: Path) -> None:
    store = make(directory)
    acknowledged = list[bytes]()

    def save_on() -> None:
        for number in range(1000):
            signed = f"{number};".encode().ljust(500, b".")
            store.save(StoreBatch(put=(("b", str(number), signed),)))
            acknowledged.append(signed)

    message = _error(save_on)
    assert "the disk of" in message, message
    assert "is full (" in message, message
    assert "bytes free). Free some space" in message, message
    assert len(acknowledged) > least, f"the store holds only {len(acknowledged)} batches of 500 bytes"
    assert sorted(store.load()) == sorted(acknowledged), "the running agent must still read the store"
    store.close()
    again = make(directory)
    assert sorted(again.load()) == sorted(acknowledged), "a restarted agent must read the store"
    again.close()


def _check_room_again(make: Make, directory: Path, disk: Path) -> None:
    store = make(directory)
    store.save(_ONE)
    with full(disk):
        message = _error(lambda: store.save(_BIG))
        assert "full" in message, message
    store.save(_BIG)
    for each in (store, make(directory)):
        assert len(list(each.load())) == 2, "saving must work again once there is free space"
        each.close()


def _error(call: Callable[[], object]) -> str:
    try:
        call()
    except StoreError as error:
        return str(error)
    raise AssertionError("expected a StoreError, but the call succeeded")
