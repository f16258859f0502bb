"""Runs the steps of this package on one node, and reports them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core import Finding
from kairos_core.interfaces.job import Activity
from kairos_fleet.effects.backup_first import BackupFirst
from kairos_fleet.effects.encryption import LateEncryption
from kairos_fleet.effects.workers import WorkerRestart


@dataclass(frozen=True, slots=True)
class Effects:
    """The backup before a change, and the steps that follow the masters' restart."""

    backup: BackupFirst
    encryption: LateEncryption
    worker: WorkerRestart

    async def run(self) -> None:
        """Take the steps until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.encryption.run())
            tasks.create_task(self.worker.run())

    def examine(self) -> Sequence[Finding]:
        """Return a finding for each step that fails."""
        return (*self.backup.examine(), *self.encryption.examine())

    def activities(self) -> Sequence[Activity]:
        """Return the steps that are in progress."""
        return (*self.encryption.activities(), *self.worker.activities())
