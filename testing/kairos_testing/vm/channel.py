"""Sends requests to QEMU and to the QEMU guest agent of a virtual machine, as JSON lines over a Unix socket.

Source: QEMU's "QMP protocol specification" and "QEMU guest agent protocol reference"; both have this format.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from pathlib import Path
from typing import Any

from kairos_testing.lab import LabError

MAX_LINE = 64 << 20
"""The maximum size of a response in bytes. It includes the whole output of a command."""


class Channel:
    """A connection to QEMU or to a QEMU guest agent. It sends one request at a time, since responses come in order."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None
        self._turn = asyncio.Lock()

    async def open(self) -> None:
        """Connect, replacing any existing connection. Raises LabError if nothing is listening."""
        self.close()
        try:
            self._reader, self._writer = await asyncio.open_unix_connection(self._path, limit=MAX_LINE)
        except OSError as error:
            raise LabError(
                f"cannot connect to the socket {self._path.name} of the VM {self._path.parent.name}: {error}"
            ) from None

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._reader = self._writer = None

    async def ask(self, command: str, timeout: float = 60.0, **arguments: Any) -> Any:
        """Send a request and return its result. Raises LabError on an error response or after `timeout` seconds."""
        async with self._turn:
            number = secrets.randbits(31)
            try:
                async with asyncio.timeout(timeout):
                    await self._send({"execute": command, "arguments": arguments, "id": number})
                    while True:
                        answer = await self._receive()
                        if answer.get("id", number) != number:  # its request was cancelled, or has timed out
                            continue
                        if "error" in answer:
                            raise LabError(f"{self._path.name}: {command}: {answer['error'].get('desc')}")
                        if "return" in answer:  # else an event or a greeting
                            return answer["return"]
            except TimeoutError:
                raise LabError(
                    f"the QEMU socket {self._path} gave no answer to the command {command} within {timeout:g} s"
                ) from None

    async def synchronise(self, timeout: float) -> None:
        """Wait until the QEMU guest agent answers, and skip answers to earlier requests. Raises LabError."""
        async with self._turn:
            number = secrets.randbits(31)
            try:
                async with asyncio.timeout(timeout):
                    # The byte 0xFF discards any partial request in the guest agent, and marks the start of its
                    # response.
                    await self._send({"execute": "guest-sync-delimited", "arguments": {"id": number}}, b"\xff")
                    while (await self._receive()).get("return") != number:
                        pass
            except TimeoutError:
                raise LabError(f"the VM {self._path.parent.name} does not answer within {timeout:g} s") from None

    async def _send(self, request: dict[str, Any], before: bytes = b"") -> None:
        if self._writer is None:
            raise LabError(f"{self._path.parent.name} is switched off")
        self._writer.write(before + json.dumps(request).encode() + b"\n")
        await self._writer.drain()

    async def _receive(self) -> dict[str, Any]:
        if self._reader is None:
            raise LabError(f"{self._path.parent.name} is switched off")
        line = await self._reader.readline()
        if not line:
            raise LabError(f"the VM {self._path.parent.name} closed its socket {self._path.name}")
        try:
            answer = json.loads(line.rpartition(b"\xff")[2])
        except ValueError:  # the rest of an answer that a reset cut off
            return {}
        return answer if isinstance(answer, dict) else {}
