"""A TCP connection between two virtual machines, whose receiver verifies every byte."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from itertools import count

from kairos_testing.lab import LabError
from kairos_testing.vm.machine import VirtualMachine

BLOCK = 4096
"""Bytes of a block. All blocks differ, so the check finds lost, repeated and reordered ones."""

LASTS = 600.0
"""The timeout of a whole stream in seconds, including setup and close."""

GOES_ON = 120.0
"""The timeout for the next block in seconds. TCP doubles its wait after each lost segment."""

_PROGRAM = """
import hashlib, os, pathlib, socket, sys, time
role, address, port, blocks, pause = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]), float(sys.argv[5])
enough, progress = pathlib.Path(f"/run/enough-{port}"), pathlib.Path(f"/run/progress-{port}")

def block(number):
    return hashlib.shake_128(b"%d" % number).digest(4096)

def send():
    for attempt in range(60):
        try:
            connection = socket.create_connection((address, port), 30)
            break
        except OSError:
            time.sleep(1)
    connection.settimeout(120)
    sent = 0
    while sent < blocks and not enough.exists():
        connection.sendall(block(sent))
        sent += 1
        time.sleep(pause)
    connection.shutdown(socket.SHUT_WR)
    return connection.recv(100).decode(), sent

def receive():
    with socket.create_server((address, port)) as server:
        server.settimeout(120)
        connection, _ = server.accept()
    connection.settimeout(120)
    stream, received = connection.makefile("rb"), 0
    while piece := stream.read(4096):
        if piece != block(received):
            sys.exit(f"block {received} is not what was sent")
        received += 1
        progress.with_suffix(".new").write_text(str(received))
        os.replace(progress.with_suffix(".new"), progress)
    connection.sendall(b"%d" % received)
    return received

print(*send() if role == "send" else (receive(),))
""".replace("4096", str(BLOCK))

_ports = count(5001)


class Stream:
    """A TCP test stream that starts sending as soon as it is created.

    `blocks` is the number of blocks to send, and `pause` is the seconds between two blocks.

    Create it in a running event loop, and wait for it with `whole` or `end`. After a failure, call `close`.
    """

    def __init__(
        self, sender: VirtualMachine, receiver: VirtualMachine, address: str, *, blocks: int, pause: float = 0.0
    ) -> None:
        self._sender = sender
        self._receiver = receiver
        self._port = next(_ports)
        self._words = (address, str(self._port), str(blocks), str(pause))
        both = (self._run(receiver, "receive"), self._run(sender, "send"))
        self._ends = [asyncio.create_task(end) for end in both]

    def __repr__(self) -> str:
        return f"Stream({self._sender.name} - {self._receiver.name})"

    async def _run(self, machine: VirtualMachine, role: str) -> list[str]:
        return (await machine.run("python3", "-c", _PROGRAM, role, *self._words, timeout=LASTS)).stdout.split()

    async def arrived(self) -> int:
        read = await self._receiver.run("cat", f"/run/progress-{self._port}", check=False)
        return int(read.stdout or 0)

    async def goes_on(self, blocks: int = 1) -> None:
        """Wait until this many more blocks have arrived. Raises LabError on a timeout, or if the stream has ended."""
        wanted = await self.arrived() + blocks
        deadline = time.monotonic() + GOES_ON
        while (arrived := await self.arrived()) < wanted:
            self._require_running()
            if time.monotonic() > deadline:
                raise LabError(
                    f"the test stream {self!r} has stalled: only {arrived} of {wanted} blocks arrived within "
                    f"{GOES_ON:g} s"
                )
            await asyncio.sleep(0.5)
        self._require_running()

    async def whole(self) -> int:
        """Wait until the stream ends, and return the number of received blocks. Raises LabError if any was lost."""
        received, sent = await asyncio.gather(*self._ends)
        if sent != received * 2:
            raise LabError(
                f"the test stream {self!r} lost data: the receiver reports {received}, but the sender reports {sent}"
            )
        return int(received[0])

    async def end(self) -> int:
        """Stop the sender, and wait until the remaining blocks have arrived. Raises LabError."""
        self._require_running()
        await self._sender.run("touch", f"/run/enough-{self._port}")
        return await self.whole()

    async def close(self) -> None:
        """Stop the sender, and discard the result. It raises nothing, and may be called after `whole` or `end`."""
        for end in self._ends:
            end.cancel()
        await asyncio.gather(*self._ends, return_exceptions=True)
        with suppress(LabError):  # the machine is off
            await self._sender.run("touch", f"/run/enough-{self._port}")

    def _require_running(self) -> None:
        for end in self._ends:
            if end.done():
                raise LabError(f"the test stream {self!r} has ended too early: {end.result()}")
