"""Runs commands in a virtual machine through QEMU's guest agent, which needs no network."""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_testing.lab import LabError, Output
from kairos_testing.vm.channel import Channel

ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
}

LOOK = 0.25
"""Seconds between checks whether a command has exited. A lower value slows down a machine without KVM."""


class Guest:
    """Runs commands in a booted virtual machine through the QEMU guest agent."""

    def __init__(self, name: str, socket: Path) -> None:
        self.name = name
        self._channel = Channel(socket)

    async def wait(self, timeout: float) -> None:
        """Wait until the QEMU guest agent responds after a boot. Raises LabError."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                await self._channel.open()
                # Retry instead of waiting once, since a request sent during a reset may be lost.
                await self._channel.synchronise(min(10.0, timeout))
                return
            except LabError as error:
                if time.monotonic() > deadline:
                    raise LabError(f"{self.name} has not booted within {timeout:g} s: {error}") from None
                await asyncio.sleep(0.2)

    def close(self) -> None:
        self._channel.close()

    async def run(
        self, command: Sequence[str], *, env: Mapping[str, str], stdin: bytes = b"", timeout: float
    ) -> Output:
        """Run a command to completion. Raises LabError after `timeout` seconds."""
        variables = [f"{name}={value}" for name, value in {**ENVIRONMENT, **env}.items()]
        request: dict[str, Any] = {
            "path": command[0],
            "arg": list(command[1:]),
            "env": variables,
            "capture-output": True,
        }
        if stdin:
            request["input-data"] = base64.b64encode(stdin).decode()
        started = await self._channel.ask("guest-exec", **request)
        deadline = time.monotonic() + timeout
        while True:
            status = await self._channel.ask("guest-exec-status", pid=started["pid"])
            if status["exited"]:
                # A process killed by a signal has no exit code.
                code = status["exitcode"] if "exitcode" in status else -status.get("signal", 0)
                return Output(code, _text(status.get("out-data")), _text(status.get("err-data")))
            if time.monotonic() > deadline:
                await self._channel.ask("guest-exec", path="kill", arg=["-KILL", str(started["pid"])])
                raise LabError(f"{self.name}: {command[0]} did not finish within {timeout:g} s")
            await asyncio.sleep(LOOK)

    async def reboot(self) -> None:
        """Ask systemd to reboot, without waiting."""
        await self._channel.ask("guest-exec", path="systemctl", arg=["reboot", "--no-wall"], env=_pairs())


def _pairs() -> list[str]:
    return [f"{name}={value}" for name, value in ENVIRONMENT.items()]


def _text(encoded: str | None) -> str:
    return base64.b64decode(encoded or "").decode(errors="replace")
