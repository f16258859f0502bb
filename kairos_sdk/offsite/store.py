"""Puts, gets, lists and deletes the files of a copy outside the cluster.

    async with Store(Destination.from_settings(settings), limit_mbit=settings.limit_mbit, clock=clock) as store:
        stored = await store.put(f"{cluster_directory(uid)}/datastore/a.age", path)

A child process does the work, from the first request until the end of the block. It gets the credentials through a
pipe. `kairos_sdk.offsite_settings` says how a plugin learns the destination, and `kairos_sdk.offsite.index` how it
marks a copy as complete.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Self

from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.host.processes import child_process
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.text import clean
from kairos_sdk.transfers.watch import TransferState

STALL_TIMEOUT = 600.0
"""Seconds without progress after which a request fails. A slow disk needs minutes to flush a large file."""

MAX_NAME = 700
"""Bytes in a name. S3 allows 1,024, including the destination's prefix."""

MAX_ERROR = 600
"""Characters of an error. It may quote the service."""


class DamagedFileError(OperationError):
    """A file is missing or has another hash. Unlike after an outage, another attempt will not help."""


@dataclass(frozen=True, slots=True)
class StoredFile:
    """The size of a file, and its SHA-256 in hexadecimal."""

    size: int
    sha256: str


def is_valid_name(name: str) -> bool:
    """Return True if a name is a relative path with slashes that cannot leave its directory on any system."""
    if not name.isprintable() or len(name.encode()) > MAX_NAME or "\\" in name or ":" in name:
        return False
    return all(part not in ("", ".", "..") for part in name.split("/"))


class Store:
    """The files at a destination, by their names relative to it. All methods raise OperationError.

    Requests run one after another. The store stays usable after a request has failed or was cancelled. `limit_mbit`
    limits uploads; 0 means no limit. `clock` returns the Unix time; in an agent, pass the network's time.

    A large transfer waits for a lost connection to a bucket, and then raises OutageError. The same `put` or `get`
    continues it later.
    """

    def __init__(
        self, destination: Destination, *, limit_mbit: float = 0, clock: Callable[[], float] | None = None
    ) -> None:
        self.destination = destination
        self.on_progress: Callable[[TransferState], None] = lambda _: None
        """Is called every few seconds during a long `put` or `get`."""
        self._rate = limit_mbit * 1e6 / 8
        self._clock = clock or time.time
        self._lock = asyncio.Lock()
        self._cleanup = AsyncExitStack()
        self._process: Process | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stop()

    async def put(self, name: str, source: Path, *, sha256: str = "") -> StoredFile:
        """Create or replace a file atomically. With `sha256`, nothing is stored unless the source has that hash."""
        result, _ = await self._request("put", name, {"path": str(source), "sha256": sha256})
        return StoredFile(*result)

    async def write(self, name: str, data: bytes) -> StoredFile:
        """Create or replace a small file atomically."""
        result, _ = await self._request("write", name, {}, data)
        return StoredFile(*result)

    async def get(self, name: str, target: Path, expected: StoredFile) -> None:
        """Download a file. `target` and its directories are created, but only a file with the right hash is kept.

        An interrupted download leaves a hidden draft beside `target`.
        """
        fault, _ = await self._request("get", name, {"path": str(target), **asdict(expected)})
        if fault:
            raise DamagedFileError(f"{name} in {self.destination} is {fault}")

    async def verify(self, name: str, expected: StoredFile) -> bool:
        """Download a file without saving it. Return False if it is missing or damaged."""
        fault, _ = await self._request("verify", name, asdict(expected))
        return not fault

    async def read(self, name: str, limit: int) -> bytes | None:
        """Return a small file's content, or None if it is missing or has more than `limit` bytes. It is not trusted."""
        fault, data = await self._request("read", name, {"size": limit})
        return None if fault else data

    async def files(self, directory: str = "") -> dict[str, int]:
        """Return the size of each file at any depth below a directory, by its full name. Invalid names are left out."""
        _, data = await self._request("files", directory, {})
        return {name: size for name, size in sorted(json.loads(data).items()) if is_valid_name(name)}

    async def directories(self, directory: str = "") -> list[str]:
        """Return the directories directly below a directory, each without its parents."""
        _, data = await self._request("directories", directory, {})
        return sorted(set(filter(is_valid_name, json.loads(data))))

    async def delete(self, name: str) -> bool:
        """Delete a file, if it exists. Return True if it is only hidden, because the bucket keeps versions."""
        is_hidden, _ = await self._request("delete", name, {})
        return bool(is_hidden)

    async def check(self, *, delete: bool = True) -> str:
        """Write, list, read and delete a test file, to find missing rights before a backup does. Return its name."""
        # A write to a missing bucket is only denied by some services, and creates that bucket in others.
        await self.files("tests")
        name = f"tests/{os.urandom(8).hex()}"
        stored = await self.write(name, b"Kairos has written this file as a test. You can delete it.\n")
        if name not in await self.files("tests") or not await self.verify(name, stored):
            raise OperationError(f"{self.destination} has accepted a test file, but does not return it")
        if delete:
            await self.delete(name)
        return name

    async def _request(self, action: str, name: str, fields: Mapping[str, Any], data: bytes = b"") -> tuple[Any, bytes]:
        name = _checked(name, is_directory=action in ("files", "directories"))
        async with self._lock:
            request = {"action": action, "name": name, "clock_offset": self._clock() - time.time(), **fields}
            try:
                answer, data = await self._exchange(request, data)
            except BaseException:
                await self._stop()  # or the next request would get this one's answer
                raise
        if answer.get("outage"):
            raise OutageError(clean(answer["error"], MAX_ERROR))
        if "error" in answer:
            raise OperationError(clean(answer["error"], MAX_ERROR))
        return answer["result"], data

    async def _exchange(self, request: Mapping[str, Any], data: bytes) -> tuple[dict[str, Any], bytes]:
        try:
            async with asyncio.timeout(STALL_TIMEOUT) as timeout:
                process = self._process or await self._start()
                await _send(process, request, data)
                assert process.stdout
                while True:
                    answer = json.loads(await process.stdout.readuntil())
                    if "result" in answer or "error" in answer:
                        return answer, await process.stdout.readexactly(answer["length"])
                    timeout.reschedule(asyncio.get_running_loop().time() + STALL_TIMEOUT)
                    if (state := TransferState.from_json(answer)).total:
                        self.on_progress(state)
        except TimeoutError:
            raise OperationError(
                f"{self.destination} has not answered for {STALL_TIMEOUT / 60:.0f} min. Check its server or disk"
            ) from None
        except OSError, EOFError:
            raise OperationError(
                f"the process that accesses {self.destination} has ended. Check that this machine has free memory"
            ) from None

    async def _start(self) -> Process:
        command = (sys.executable, "-P", "-m", "kairos_sdk.offsite.worker")
        child = child_process(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
        self._process = await self._cleanup.enter_async_context(child)
        await _send(self._process, {"destination": asdict(self.destination), "rate": self._rate}, b"")
        return self._process

    async def _stop(self) -> None:
        self._process = None
        await self._cleanup.aclose()


def _checked(name: str, *, is_directory: bool) -> str:
    if is_directory and not name:
        return ""
    if is_directory:
        return _checked(name.removesuffix("/"), is_directory=False) + "/"
    if not is_valid_name(name):
        raise OperationError(f"'{clean(name)}' is not a valid name for a file of the copy")
    return name


async def _send(process: Process, message: Mapping[str, Any], data: bytes) -> None:
    assert process.stdin
    process.stdin.write(json.dumps({**message, "length": len(data)}).encode() + b"\n" + data)
    await process.stdin.drain()
