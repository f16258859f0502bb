"""Compares a stream's speed over TCP and reliable UDP: `./run bench streams [--delay S] [--loss P] [--congestion
NAME]`.

A machine behind a router sends messages to another over a path with delay and loss. TLS, framing and processes are the
same in both cases. Results are medians in Mbit/s.
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys
import time
from pathlib import Path
from statistics import median
from typing import Any

import click
from kairos_transport_tls import TlsSettings, TlsTransport, dial_race

from kairos_core import Address
from kairos_testing.lab import Lab
from kairos_testing.lab.site import add_site
from kairos_testing.transports import RecordingHost, running, within

MESSAGE = 1 << 16
TRANSFER_TIMEOUT = 300.0
PORT = 7373


def refuse_tcp() -> None:
    """Make TCP connection attempts fail, as between two NATs."""

    async def refuse(*_: object) -> None:
        raise ConnectionRefusedError

    dial_race.connected = refuse


async def serve() -> None:
    """Accept incoming streams, and send a reply after the last message of each stream."""
    async with running(lambda: TlsTransport(TlsSettings(port=PORT)), RecordingHost("server")) as (node,):
        while True:
            stream = await node.host.streams.get()
            for _ in range(int.from_bytes(await stream.receive())):
                await stream.receive()
            await stream.send(b"all")


async def send(address: Address, messages: int, congestion: str) -> None:
    """Send messages over a stream, and print how many seconds the transfer took."""
    async with running(lambda: TlsTransport(TlsSettings(port=0)), RecordingHost("client")) as (node,):
        stream = await node.transport.connect(address)
        if congestion and not stream.takes_datagrams:
            connection = stream._tls.writer.get_extra_info("socket")
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, congestion.encode())
        began = time.monotonic()
        await stream.send(messages.to_bytes(4))
        for _ in range(messages):
            await stream.send(bytes(MESSAGE))
        await within(stream.receive(), TRANSFER_TIMEOUT)
        print(time.monotonic() - began)


async def measure(delay: float, loss: int, megabytes: int, rounds: int, congestion: str) -> dict[str, float]:
    messages = megabytes * 1_000_000 // MESSAGE
    taken: dict[str, list[float]] = {"tcp": [], "datagrams": []}
    async with Lab() as lab:
        public = await lab.add("public")
        site = await add_site(lab, "site", delay=delay)
        await public.start(sys.executable, __file__, "serve")
        # Otherwise one loss would drop up to 64 kB of TCP, but only one datagram of UDP.
        await site.run("ip", "link", "set", "eth0", "gso_max_segs", "1")
        await public.link.loss(loss)
        for _ in range(rounds):
            for way, speeds in taken.items():
                client = ("send", way, str(Address(public.ipv4, PORT)), str(messages), congestion)
                output = await site.run(sys.executable, __file__, *client, timeout=2 * TRANSFER_TIMEOUT)
                speeds.append(messages * MESSAGE * 8 / 1e6 / float(output.stdout))
                click.echo(f"{way}: {speeds[-1]:.2f} Mbit/s", err=True)
    return {way: median(speeds) for way, speeds in taken.items()}


@click.command()
@click.option("--delay", default=0.1, show_default=True, help="Round trip in seconds.")
@click.option("--loss", default=1, show_default=True, help="Packet loss in percent.")
@click.option("--megabytes", default=4, show_default=True, help="Bytes to send, in millions.")
@click.option("--rounds", default=3, show_default=True, help="Runs to take the median of.")
@click.option("--congestion", default="", help="TCP congestion control. Default: this machine's.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(**options: Any) -> None:
    """Compare the throughput of one stream over TCP and over reliable UDP."""
    file: Path | None = options.pop("file")
    figures = asyncio.run(measure(**options))
    click.echo(json.dumps(figures, indent=2))
    if file is not None:
        file.write_text(json.dumps(figures))


if __name__ == "__main__":
    if sys.argv[1:] == ["serve"]:
        asyncio.run(serve())
    elif sys.argv[1:2] == ["send"]:
        if sys.argv[2] == "datagrams":
            refuse_tcp()
        asyncio.run(send(Address.parse(sys.argv[3]), int(sys.argv[4]), sys.argv[5]))
    else:
        main()
