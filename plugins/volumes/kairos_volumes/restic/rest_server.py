"""Serves a repository to restic on a Unix socket. Source: restic's manual, "References", "REST Backend" (version 2)."""

from __future__ import annotations

import asyncio
import json
import os
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Protocol

from kairos_sdk.blobs.store import Blob
from kairos_volumes.record import PATH

PIECE = 1 << 19
"""Bytes that are read from restic at once. Each connection needs about three times as much memory."""


class Backend(Protocol):
    """The files of a repository, by path. `before` gets the method and the path of each request."""

    files: dict[str, Blob]
    before: Callable[[str, str], Awaitable[None]]

    async def open(self, path: str) -> BinaryIO: ...

    async def save(self, path: str, size: int, pieces: AsyncIterator[bytes]) -> None: ...


@asynccontextmanager
async def serving(backend: Backend, directory: Path) -> AsyncIterator[asyncio.Future[Exception]]:
    """Listen on the socket `directory/socket`. Provide a future for the backend's first error.

    The caller must then stop restic, which would repeat a failed request for 15 minutes.
    """
    failure: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()
    connections: set[asyncio.Task[None]] = set()

    async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(asyncio.IncompleteReadError, ConnectionError):
                while True:
                    await _answer(backend, reader, writer)
        except Exception as error:
            if not failure.done():
                failure.set_result(error)
        finally:
            writer.close()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.add(task := asyncio.create_task(converse(reader, writer)))
        task.add_done_callback(connections.discard)

    server = await asyncio.start_unix_server(accept, sock=_listener(directory), limit=PIECE)
    try:
        yield failure
    finally:
        server.close()
        for task in connections:
            task.cancel()
        await asyncio.gather(*connections, return_exceptions=True)


def _listener(directory: Path) -> socket.socket:
    (directory / "socket").unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    handle = os.open(directory, os.O_PATH)
    try:
        listener.bind(f"/proc/self/fd/{handle}/socket")  # the real path may exceed 107 bytes
    except OSError:
        listener.close()
        raise
    finally:
        os.close(handle)
    return listener


async def _answer(backend: Backend, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    method, target, _ = first.split(" ")
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    path = target.partition("?")[0].removeprefix("/")

    def reply(status: int, length: int = 0, more: str = "") -> None:
        writer.write(f"HTTP/1.1 {status} -\r\nContent-Length: {length}\r\n{more}\r\n".encode())

    await backend.before(method, path)
    if method == "POST":
        if PATH.fullmatch(path):
            size = int(headers["content-length"])
            await backend.save(path, size, _pieces(reader, size))
        elif "transfer-encoding" in headers:  # the request to create the repository has an empty body
            await reader.readuntil(b"0\r\n\r\n")
        reply(200)
    elif path.endswith("/"):
        listing = _listing(backend.files, path)
        reply(200, len(listing), "Content-Type: application/vnd.x.restic.rest.v2\r\n")
        writer.write(listing)
    elif path not in backend.files:
        reply(404)
    elif method == "DELETE":
        del backend.files[path]
        reply(200)
    elif method == "HEAD":
        reply(200, backend.files[path].size)
    else:
        part = re.fullmatch(r"bytes=(\d+)-(\d*)", headers.get("range", ""))
        size = backend.files[path].size
        start, end = (int(part[1]), min(int(part[2] or size) + 1, size)) if part else (0, size)
        with await backend.open(path) as file:
            reply(206, max(0, end - start))
            for offset in range(start, end, PIECE):
                writer.write(await asyncio.to_thread(os.pread, file.fileno(), min(PIECE, end - offset), offset))
                await writer.drain()
    await writer.drain()


async def _pieces(reader: asyncio.StreamReader, size: int) -> AsyncIterator[bytes]:
    for offset in range(0, size, PIECE):
        yield await reader.readexactly(min(PIECE, size - offset))


def _listing(files: Mapping[str, Blob], directory: str) -> bytes:
    found = [{"name": blob.digest, "size": blob.size} for path, blob in files.items() if path.startswith(directory)]
    return json.dumps(found).encode()
