"""Virtual machine disks: file systems built from a directory, and writable overlays."""

from __future__ import annotations

from pathlib import Path

from kairos_testing.vm.command import must


def make_disk(tree: Path, disk: Path, megabytes: int) -> None:
    """Write an ext4 file system with the content of a directory; neither a loop device nor a mount is needed."""
    disk.unlink(missing_ok=True)
    with disk.open("wb") as file:
        file.truncate(megabytes << 20)
    # Initialise lazily, to avoid writing 2 GB of zeros.
    must("mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=1,lazy_journal_init=1", "-d", tree, disk)


def make_layer(below: Path, disk: Path) -> None:
    must("qemu-img", "create", "-q", "-f", "qcow2", "-b", below, "-F", "raw", disk)


def megabytes_of(tree: Path) -> int:
    """Return the size of a directory on a disk in megabytes, rounded up."""
    return int(must("du", "-sm", tree).split()[0]) + 1
