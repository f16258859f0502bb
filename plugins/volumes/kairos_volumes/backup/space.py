"""Reports the disks of this machine's volumes that are nearly full, unless the node checks them itself."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from kairos_sdk.blobs.disk_space import DiskCheck, DiskSpace, measure_disks, node_directories
from kairos_sdk.host.blocking import in_thread
from kairos_volumes.shared_parts import SharedParts
from kairos_volumes.volume import Volume

INTERVAL = 60.0
"""Seconds between two measurements. The kernel has no event for free space, and a measurement wakes no disk."""


async def watch_space(parts: SharedParts, volumes: Mapping[str, Volume]) -> None:
    """Keep the findings about the disks of these volumes up to date, until cancelled."""
    check = DiskCheck()
    host = parts.host
    keys: list[str] = []
    try:
        while True:
            await asyncio.sleep(INTERVAL)
            checked = node_directories(host.state_directory, host.engine)
            paths = sorted(Path(each.path) for each in volumes.values() if each.path)
            # A volume may be on a network file system, which blocks for as long as its server is down.
            disks = await in_thread(partial(_measure_others, checked, paths)) if paths else []
            findings = check.examine(parts.name_of(parts.me), disks)
            _withdraw(parts, keys)
            keys = [f"{each.code} {each.subject}" for each in findings]
            parts.findings.update(zip(keys, findings, strict=True))
    finally:
        _withdraw(parts, keys)


def _measure_others(checked: Sequence[Path], paths: Sequence[Path], _stopped: object) -> list[DiskSpace]:
    devices = {each.device for each in measure_disks(checked)}
    return [each for each in measure_disks(paths) if each.device not in devices]


def _withdraw(parts: SharedParts, keys: Sequence[str]) -> None:
    for key in keys:
        del parts.findings[key]
