"""Forwards a TCP port from the host's loopback interface to a lab machine's, through a shared Unix socket."""

from __future__ import annotations

import asyncio
import sys
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial

from kairos_testing.lab.machine import Machine
from kairos_testing.lab.namespaces import LabError

Connect = Callable[[], Awaitable[tuple[StreamReader, StreamWriter]]]


@asynccontextmanager
async def forward_port(machine: Machine, port: int) -> AsyncIterator[int]:
    """Forward a free loopback port of the host to a machine's loopback port. Yield the host port. Raises LabError."""
    path = f"/run/port-{port}.sock"
    inside = await machine.start(sys.executable, "-m", __name__, path, str(port), log="port-forward")
    while not machine.path(path).exists():
        if not inside.is_running:
            raise LabError(f"cannot forward port {port} of {machine.name}: {inside.last_lines(1)}")
        await asyncio.sleep(0.05)
    connect = partial(asyncio.open_unix_connection, machine.path(path))
    relays: set[asyncio.Task[None]] = set()

    def accept(reader: StreamReader, writer: StreamWriter) -> None:
        relays.add(task := asyncio.create_task(_relay(connect, reader, writer)))
        task.add_done_callback(relays.discard)

    try:
        with closing(await asyncio.start_server(accept, "127.0.0.1", 0)) as server:
            yield server.sockets[0].getsockname()[1]
    finally:
        for task in relays:
            task.cancel()
        await asyncio.gather(*relays, return_exceptions=True)
        await inside.kill()
        machine.path(path).unlink(missing_ok=True)


async def _relay(connect: Connect, reader: StreamReader, writer: StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await connect()
        with closing(far_writer):
            await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))


async def _copy(reader: StreamReader, writer: StreamWriter) -> None:
    try:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
        writer.write_eof()
    except OSError:
        writer.close()


async def _serve(path: str, port: int) -> None:
    connect = partial(asyncio.open_connection, "127.0.0.1", port)
    await (await asyncio.start_unix_server(partial(_relay, connect), path)).serve_forever()


if __name__ == "__main__":
    asyncio.run(_serve(sys.argv[1], int(sys.argv[2])))
