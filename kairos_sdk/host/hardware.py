"""Measures this machine's memory, cores and disk, as the step `measure` of `kairos deploy` does without Python."""

import math
import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from kairos_core.cluster.fitness import Hardware
from kairos_sdk.host.files import read_or_empty
from kairos_sdk.host.memory_usage import total_memory
from kairos_sdk.host.mounts import read_mounts

SYNCED_WRITES = 50

SYNC_TIME = 0.5
"""Seconds after which no further write starts. A higher value is more exact, and delays a slow machine's start."""

_BLOCK = 4096
_MAX_LAYERS = 4


def measure_hardware(directory: Path, *, times_disk: bool) -> Hardware:
    """Measure the machine, and the disk that holds a directory or will hold it. Blocks, and leaves no file."""
    return Hardware(
        memory_kb=(total_memory() or 0) >> 10 or None,
        cores=os.process_cpu_count(),
        sync_ms=time_writes(directory) if times_disk else None,
        has_unfit_medium=is_on_unfit_medium(directory),
    )


def time_writes(directory: Path) -> int | None:
    """Append blocks as etcd does to its log. Return the milliseconds of each, rounded up, or None on an error."""
    written = 0
    try:
        with tempfile.TemporaryFile(dir=_existing(directory), buffering=0) as file:
            began = time.monotonic()
            while written < SYNCED_WRITES and time.monotonic() < began + SYNC_TIME:
                file.write(os.urandom(_BLOCK))  # a file system that compresses would not write zeros
                os.fsync(file.fileno())
                written += 1
            elapsed = time.monotonic() - began
    except OSError:
        return None
    return max(1, math.ceil(1000 * elapsed / written)) if written else None


def is_on_unfit_medium(directory: Path, root: Path = Path("/"), layers: int = _MAX_LAYERS) -> bool:
    """Return True if a directory is known to be on an SD card, eMMC, a USB stick or a RAM disk."""
    real = Path(os.path.realpath(_existing(directory)))
    mounts = []
    with suppress(OSError):
        mounts = [each for each in read_mounts(root / "proc/self/mountinfo") if real.is_relative_to(each.point)]
    if not mounts or not layers:
        return False
    mount = max(reversed(mounts), key=lambda each: len(each.point.parts))
    if mount.kind == "overlay":
        upper = mount.options.partition("upperdir=")[2].partition(",")[0]
        return os.path.isdir(upper) and is_on_unfit_medium(Path(upper), root, layers - 1)
    devices = [root / "sys/dev/block" / mount.device]
    if mount.kind == "btrfs":  # its device number belongs to no disk, and it may have several disks
        name = os.path.basename(os.path.realpath(mount.source))
        listed = (each for each in root.glob("sys/fs/btrfs/*/devices/*") if each.name == name)
        devices = [member for each in listed for member in each.parent.iterdir()]
    return mount.kind in ("tmpfs", "ramfs", "rootfs") or any(_is_unfit_device(each, root, layers) for each in devices)


def _is_unfit_device(link: Path, root: Path, layers: int) -> bool:
    """Follow partitions, LVM, LUKS, RAID and loop devices down to the disks."""
    device = Path(os.path.realpath(link))
    if (device / "partition").exists():
        device = device.parent
    if backing := read_or_empty(device / "loop/backing_file").strip():
        return is_on_unfit_medium(Path(backing), root, layers - 1)
    is_on_usb = any(part.startswith("usb") for part in device.parts)
    is_stick = is_on_usb and read_or_empty(device / "removable").strip() == "1"  # an SSD in a USB case is not
    if is_stick or device.name.startswith(("mmcblk", "zram")):
        return True
    return any(_is_unfit_device(lower, root, layers) for lower in device.glob("slaves/*"))


def _existing(directory: Path) -> Path:
    return next((each for each in (directory, *directory.parents) if os.path.isdir(each)), directory)
