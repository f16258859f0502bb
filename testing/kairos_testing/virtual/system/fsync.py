"""Lets fsync take the time that its computer's disk needs."""

from __future__ import annotations

import os

from kairos_testing.virtual.system.kernel import kernel, replace, sleep


def wait_for_disk(*_: object) -> None:
    if seconds := kernel.process.computer.fsync_time:
        kernel.keep_busy(seconds)
        sleep(seconds)


def install() -> None:
    replace(os, fsync=wait_for_disk, fdatasync=wait_for_disk, sync=wait_for_disk)
