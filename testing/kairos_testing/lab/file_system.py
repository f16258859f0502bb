"""A file system of a lab machine that can become full."""

from __future__ import annotations

import os
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol

_SIZE = "4g"


class _Machine(Protocol):
    before_init: list[Callable[[Any], Awaitable[None]]]

    def path(self, inside: str) -> Path: ...

    async def run(self, *command: str) -> object: ...


class FileSystem:
    """A tmpfs that keeps its files over a power cut. It is mounted from the next boot on. Methods raise LabError."""

    def __init__(self, machine: _Machine, directory: str) -> None:
        self._machine = machine
        self._directory = directory
        self._kept: int | None = None  # an open directory keeps the file system while the machine is off
        machine.before_init.append(self._mount)

    async def fill(self) -> None:
        """Use up all free space."""
        usage = shutil.disk_usage(self._machine.path(self._directory))
        await self._resize(str(usage.used + (8 << 20)))
        with suppress(OSError), self._machine.path(f"{self._directory}/filler").open("wb", buffering=0) as file:
            while file.write(bytes(1 << 20)):
                pass

    async def free(self) -> None:
        """Undo `fill`."""
        self._machine.path(f"{self._directory}/filler").unlink(missing_ok=True)
        await self._resize(_SIZE)

    def erase(self) -> None:
        """Lose all files. The machine must be off."""
        if self._kept is not None:
            os.close(self._kept)
        self._kept = None

    async def _resize(self, size: str) -> None:
        await self._machine.run("mount", "-o", f"remount,size={size}", self._directory)

    async def _mount(self, machine: _Machine) -> None:
        await machine.run("mount", "-t", "tmpfs", "-o", f"size={_SIZE},mode=0700", "tmpfs", self._directory)
        if self._kept is not None:
            old = f"/proc/self/fd/{self._kept}"
            shutil.copytree(old, machine.path(self._directory), symlinks=True, dirs_exist_ok=True, ignore=_sockets)
            os.close(self._kept)
        self._kept = os.open(machine.path(self._directory), os.O_RDONLY)


def _sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]
