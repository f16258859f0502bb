"""Judges from a machine's memory, cores and disk whether it can run etcd. No I/O."""

from __future__ import annotations

import re

from kairos_core.cluster.fitness import MAX_SYNC_MS, Hardware
from kairos_deploy.facts import Facts

MIN_MEMORY_KB = 3 << 20
"""A master needs more MemTotal than this. Firmware, graphics and a crash kernel take up to 0.8 GB of a 4 GB machine."""

UNKNOWN_DISK = "its disk could not be measured"

_UNFIT_MEDIA = {
    # Source: docs.k3s.io, "Requirements". Such flash memory may pass a short test, and stall for seconds later.
    "sd-card": "its disk is an SD card, and etcd needs an SSD",
    "emmc": "its disk is eMMC, and etcd needs an SSD",
    "usb-stick": "its disk is a USB stick or a memory card, and etcd needs an SSD",
    "memory": "its files are kept in memory, so etcd would lose its data at a reboot",
}

_TICK_MS = 10


def parse_hardware(measured: Facts) -> Hardware:
    """Return the hardware in a report of the step `measure`."""
    return Hardware(
        memory_kb=_positive_number(measured.get("memory-kb")),
        cores=_positive_number(measured.get("cores")),
        sync_ms=sync_time(measured),
        has_unfit_medium=any(medium in _UNFIT_MEDIA for medium in measured.all("medium")),
    )


def _positive_number(text: str) -> int | None:
    return int(text) if re.fullmatch(r"[1-9][0-9]{0,14}", text) else None


def find_obstacle(measured: Facts) -> str:
    """Return why a machine should not run etcd, or "" if it can. `measured` is the report of the step `measure`."""
    return "; ".join(filter(None, (_memory_obstacle(measured), _disk_obstacle(measured))))


def _memory_obstacle(measured: Facts) -> str:
    memory_kb = _positive_number(measured.get("memory-kb"))
    if memory_kb is None:
        return "its memory could not be measured"
    if memory_kb <= MIN_MEMORY_KB:
        return f"it has {memory_kb / (1 << 20):.1f} GB of memory, and needs 4 GB"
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
