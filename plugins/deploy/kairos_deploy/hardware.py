"""Judges from a machine's memory and disk whether it can be one of several masters. No I/O."""

from __future__ import annotations

import re

from kairos_deploy.facts import Facts

MIN_MEMORY_KB = 3 << 20
"""A master needs more MemTotal than this. Firmware, graphics and a crash kernel take up to 0.8 GB of a 4 GB machine."""

MAX_SYNC_MS = 10.0
"""The longest average time of a flushed write. Source: etcd's FAQ, which gives it for `wal_fsync_duration_seconds`."""

UNKNOWN_DISK = "its disk could not be measured"

_UNFIT_MEDIA = {
    # Source: docs.k3s.io, "Requirements". Such flash memory may pass a short test, and stall for seconds later.
    "sd-card": "its disk is an SD card, and etcd needs an SSD",
    "emmc": "its disk is eMMC, and etcd needs an SSD",
    "usb-stick": "its disk is a USB stick or a memory card, and etcd needs an SSD",
    "memory": "its files are kept in memory, so etcd would lose its data at a reboot",
}

_TICK_MS = 10


def find_obstacle(measured: Facts) -> str:
    """Return why a machine should not run etcd, or "" if it can. `measured` is the report of the step `measure`."""
    return "; ".join(filter(None, (_memory_obstacle(measured), _disk_obstacle(measured))))


def _memory_obstacle(measured: Facts) -> str:
    text = measured.get("memory-kb")
    if not re.fullmatch(r"[0-9]{1,15}", text):
        return "its memory could not be measured"
    if int(text) <= MIN_MEMORY_KB:
        return f"it has {int(text) / (1 << 20):.1f} GB of memory, and needs 4 GB"
    return ""


def _disk_obstacle(measured: Facts) -> str:
    for medium, obstacle in _UNFIT_MEDIA.items():
        if medium in measured.all("medium"):
            return obstacle
    milliseconds = sync_time(measured)
    if milliseconds is None:
        return UNKNOWN_DISK
    if milliseconds > MAX_SYNC_MS:
        return f"its disk takes {milliseconds:.1f} ms for a write, and etcd needs at most {MAX_SYNC_MS:.0f} ms"
    return ""


def sync_time(measured: Facts) -> float | None:
    """Return the milliseconds that a flush adds to a write, or None if they are unknown."""
    match = re.fullmatch(r"([1-9][0-9]{0,5}) ([0-9]{1,9}) ([1-9][0-9]{0,5}) ([0-9]{1,9})", measured.get("writes"))
    if not match:
        return None
    flushed = int(match[2]) / int(match[1])
    unflushed = int(match[4]) / int(match[3])
    return max(0.0, flushed - unflushed) * _TICK_MS
