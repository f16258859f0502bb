"""Measures a relay's cost: `./run bench relay [--rooms R] [--members M] [--seconds S] [--json FILE]`.

It starts `kairos relay` on loopback, and R rooms of M members in other processes. Like an idle agent, each member sends
one 400-byte datagram per second to another. The relay's memory and CPU time per datagram are measured for S seconds.
Then two new members measure the throughput of a pair, with 64 KiB frames and with a stream.

The relay, sender and receiver share this machine's CPUs. The throughput per relay core depends less on other load.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import resource
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from kairos_discovery_relay.frames import (
    CHALLENGE_SIZE,
    HEAD,
    MAGIC,
    Frame,
    Hello,
    Kind,
    Purpose,
    encode_frame,
    encode_hello,
)

from kairos_testing.ports import free_port

IDLE = 400
"""Bytes of the datagram that an idle agent sends each second."""

type Ends = tuple[asyncio.StreamReader, asyncio.StreamWriter]

HEAP = 1 << 16
DATAGRAM = 1400


@contextmanager
def relay(port: int) -> Iterator[int]:
    """Run a relay, and yield its process id."""
    options = ("--listen", f"127.0.0.1:{port}", "--metrics", "off", "--rate", "1000000")
    command = [sys.executable, "-m", "kairos_app.cli", "relay", *options]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        assert "relay on" in process.stderr.readline()
        try:
            yield process.pid
        finally:
            process.terminate()


def cpu_seconds(pid: int) -> float:
    """Return the user and system CPU time (proc(5), stat, fields 14 and 15)."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory_mb(pid: int) -> dict[str, float]:
    """Return the resident memory and the private (unshared) memory of a process, in MB."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:]
    sizes = {line.split(":")[0]: int(line.split()[1]) / 1000 for line in lines}
    return {"rss_mb": sizes["Rss"], "pss_mb": sizes["Pss"]}


async def connect(port: int, key: Ed25519PrivateKey, hello: Hello) -> Ends:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 20)
    challenge = await reader.readexactly(CHALLENGE_SIZE)
    writer.write(encode_hello(hello, challenge.removeprefix(MAGIC), key))
    return reader, writer


def number(value: int) -> bytes:
    return value.to_bytes(8, "big")


async def enter(port: int, key: Ed25519PrivateKey, place: int, door: asyncio.Semaphore) -> Ends:
    """Connect a client to its network on the relay.

    Only a few clients connect at a time, because a relay limits the pending handshakes per host.
    """
    async with door:
        return await connect(port, key, Hello(Purpose.MEMBER, key.public_key().public_bytes_raw(), number(place)))


async def idle(ends: Ends, neighbour: int, sent: Any) -> None:
    """Send one datagram per second through the relay to another client, and read incoming datagrams."""
    reader, writer = ends
    frame = encode_frame(Frame(Kind.DATAGRAMS, number(neighbour), bytes(IDLE), size=IDLE))

    async def send() -> None:
        while True:
            writer.write(frame)
            sent.value += 1
            await asyncio.sleep(1.0)

    sending = asyncio.create_task(send())
    while await reader.read(HEAP):
        pass
    sending.cancel()


def idle_rooms(port: int, rooms: int, members: int, sent: Any) -> None:
    """Run the idle relay clients of some networks until killed. Sending starts when all clients are connected."""

    async def run() -> None:
        keys = [Ed25519PrivateKey.generate() for _ in range(rooms)]
        door = asyncio.Semaphore(32)
        ends = await asyncio.gather(*(enter(port, key, place, door) for key in keys for place in range(members)))
        await asyncio.gather(*(idle(each, (at + 1) % members, sent) for at, each in enumerate(ends)))

    asyncio.run(run())


def measure_idle(pid: int, port: int, rooms: int, members: int, seconds: float) -> dict[str, float]:
    before = memory_mb(pid)
    sent = multiprocessing.Value("Q", 0, lock=False)
    crowd = multiprocessing.Process(target=idle_rooms, args=(port, rooms, members, sent), daemon=True)
    crowd.start()
    while crowd.is_alive() and not sent.value:
        time.sleep(0.2)
    time.sleep(5.0)
    used = cpu_seconds(pid)
    count = sent.value
    time.sleep(seconds)
    used = cpu_seconds(pid) - used
    count = sent.value - count
    # Per datagram, because members send fewer than planned on a busy machine.
    figures = {"datagrams_per_second": count / seconds, "cpu_us_per_datagram": 1e6 * used / count, **memory_mb(pid)}
    crowd.terminate()
    crowd.join()
    return figures | {f"empty_{name}": size for name, size in before.items()}


def pump(port: int, seed: bytes, purpose: Purpose) -> None:
    """Send data to the other client as fast as the relay accepts it, until this process is killed."""
    key = Ed25519PrivateKey.from_private_bytes(seed)
    sender = open_blocking(port, key, Hello(purpose, key.public_key().public_bytes_raw(), number(1), number(2)))
    data = bytes(HEAP)
    if purpose == Purpose.MEMBER:
        data = encode_frame(Frame(Kind.DATAGRAMS, number(2), bytes(HEAP // DATAGRAM * DATAGRAM), size=DATAGRAM))
    while True:
        sender.sendall(data)


def open_blocking(port: int, key: Ed25519PrivateKey, hello: Hello) -> socket.socket:
    """Connect to the relay with a blocking socket, since asyncio clients would use more CPU than the relay."""
    connection = socket.create_connection(("127.0.0.1", port))
    challenge = connection.recv(CHALLENGE_SIZE, socket.MSG_WAITALL)
    connection.sendall(encode_hello(hello, challenge.removeprefix(MAGIC), key))
    return connection


def measure_pair(pid: int, port: int, purpose: Purpose, seconds: float) -> dict[str, float]:
    """Return the throughput between two relay clients, in Gbit per second and in Gbit per CPU second of the relay."""
    seed = os.urandom(32)
    key = Ed25519PrivateKey.from_private_bytes(seed)
    room = key.public_key().public_bytes_raw()
    receiver = open_blocking(port, key, Hello(Purpose.MEMBER, room, number(2)))
    sender = multiprocessing.Process(target=pump, args=(port, seed, purpose), daemon=True)
    sender.start()
    receiver.recv(HEAD.size, socket.MSG_WAITALL)  # HERE or CALLED
    if purpose == Purpose.CALL:
        receiver = open_blocking(port, key, Hello(Purpose.ANSWER, room, number(2)))
    buffer = bytearray(1 << 20)
    receiver.recv_into(buffer)
    began = time.monotonic()
    used = cpu_seconds(pid)
    count = 0
    while (passed := time.monotonic() - began) < seconds:
        count += receiver.recv_into(buffer)
    used = cpu_seconds(pid) - used
    sender.terminate()
    sender.join()
    return {"gbit_per_second": 8e-9 * count / passed, "gbit_per_cpu_second": 8e-9 * count / used}


@click.command()
@click.option("--rooms", default=200, show_default=True, help="Number of rooms.")
@click.option("--members", default=5, show_default=True, help="Members of each room.")
@click.option("--seconds", default=30.0, show_default=True, help="How long to measure the idle members.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(rooms: int, members: int, seconds: float, file: Path | None) -> None:
    """Measure a relay's CPU time, memory and throughput."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    port = free_port()
    with relay(port) as pid:
        figures = {"load": os.getloadavg()[0], "idle": measure_idle(pid, port, rooms, members, seconds)}
        figures["datagrams"] = measure_pair(pid, port, Purpose.MEMBER, 10.0)
        figures["stream"] = measure_pair(pid, port, Purpose.CALL, 10.0)
    click.echo(json.dumps(figures, indent=2))
    if file is not None:
        file.write_text(json.dumps(figures))


if __name__ == "__main__":
    main()
