"""The tests of the VPN benchmark. All VPNs are running, but each test uses only one VPN at a time.

tcp1     one TCP stream, Gbit/s received              rev      the same, from the second machine to the first
tcp4     four parallel streams, in total              udp64    64-byte datagrams, thousands received per second
udpmix   mixed small flows (mixture.py): datagrams received, plus two per transaction, in thousands per second
rtt      the median round-trip time of a ping after a pause, in microseconds; includes wake-up latency
storm    the same without pauses, so no process sleeps and only processing time counts
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kairos_testing.lab import LabError, Machine, Process
from tunnels import iperf
from tunnels.testbed import Testbed
from tunnels.tunnel import Traffic, Tunnel

PORT = 5201
PINGS = 4000
"""The most pings in the `storm` test."""
PAUSE = 0.01
"""Seconds between pings of `rtt`: long enough that every process on the way has gone to sleep."""
PAYLOAD = 64
GRACE = 30.0
"""Seconds by which a test may exceed its duration before it fails."""

STRAY = 0.1
"""The fraction of a test's bytes that may cross another VPN meanwhile (keepalives, probes). More means that one VPN
runs through another, which would distort the result."""

_MIXTURE = str(Path(__file__).with_name("mixture.py"))


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of one test of one VPN: the measured value, the duration, and the VPN daemons' CPU seconds."""

    value: float
    seconds: float
    cpu: float


async def tcp1(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    return await _tcp(bed, tunnel, seconds)


async def tcp4(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    return await _tcp(bed, tunnel, seconds, "--parallel", "4")


async def rev(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    return await _tcp(bed, tunnel, seconds, "--reverse")


async def _tcp(bed: Testbed, tunnel: Tunnel, seconds: float, *options: str) -> float:
    congestion = ("--congestion", bed.congestion) if bed.congestion else ()
    return iperf.gbits(await _iperf(bed, tunnel, seconds, *options, *congestion))


async def udp64(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    window = ("--window", bed.window) if bed.window else ()
    load = ("--udp", "--bitrate", "0", "--length", str(PAYLOAD), *window)
    return iperf.kpps(await _iperf(bed, tunnel, seconds, *load), PAYLOAD)


async def udpmix(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    words = (sys.executable, "-I", _MIXTURE)
    limit = seconds + GRACE
    received, sent = await asyncio.gather(
        bed.two.run(*words, "serve", tunnel.hosts[1], f"{seconds:g}", timeout=limit),
        bed.one.run(*words, "offer", tunnel.hosts[1], f"{seconds:g}", timeout=limit),
    )
    arrived = json.loads(received.stdout)["received"] + 2 * json.loads(sent.stdout)["transactions"]
    return float(arrived) / seconds / 1e3


async def rtt(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    return await _pings(bed, tunnel, seconds, PAUSE, max(1, int(seconds / PAUSE)))


async def storm(bed: Testbed, tunnel: Tunnel, seconds: float) -> float:
    # -i 0 sends as fast as -f (on each reply), but prints each round trip.
    return await _pings(bed, tunnel, seconds, 0, PINGS)


async def _pings(bed: Testbed, tunnel: Tunnel, seconds: float, pause: float, count: int) -> float:
    limit = f"{max(1, round(seconds))}"
    words = ("ping", "-n", "-i", f"{pause:g}", "-c", str(count), "-w", limit, tunnel.hosts[1])
    output = await bed.one.run(*words, check=False, timeout=seconds + GRACE)
    return iperf.median_round_trip(output.stdout + output.stderr)


Test = Callable[[Testbed, Tunnel, float], Awaitable[float]]
TESTS: dict[str, Test] = {test.__name__: test for test in (tcp1, tcp4, rev, udp64, udpmix, rtt, storm)}
ROUND_TRIPS = frozenset({"rtt", "storm"})
"""Tests in which lower is better."""


async def measure(name: str, bed: Testbed, tunnel: Tunnel, others: Sequence[Tunnel], seconds: float) -> Sample:
    """Run one test over one VPN. Raises LabError if the test fails or if its traffic also used another VPN."""
    before = {each.name: await each.traffic(bed) for each in (tunnel, *others)}
    began = time.monotonic()
    try:
        value = await TESTS[name](tunnel.ends(bed), tunnel, seconds)
    except ValueError as error:
        raise LabError(f"{name} over {tunnel.name}: {error}") from error
    took = time.monotonic() - began
    after = {each.name: await each.traffic(bed) for each in (tunnel, *others)}
    if stray := strays(tunnel.name, before, after):
        raise LabError(f"test {name} of {tunnel.name} is invalid: its traffic also passed through the VPN {stray}")
    # iperf3's startup and shutdown carry no traffic; ping exits when it has its replies.
    return Sample(value, took if name in ROUND_TRIPS else seconds, after[tunnel.name].cpu - before[tunnel.name].cpu)


def strays(name: str, before: dict[str, Traffic], after: dict[str, Traffic]) -> str | None:
    """Return the name of another VPN that carried significant traffic during this VPN's test, or None."""
    grown = {each: after[each].octets - before[each].octets for each in before}
    suspects = {each: octets for each, octets in grown.items() if each not in (name, "bare")}
    return next((each for each, octets in suspects.items() if octets > STRAY * grown[name]), None)


async def stream(client: Machine, server: Machine, address: str, seconds: float, *options: str) -> Any:
    """Run iperf3 from one machine to an address of another; return its JSON. Raises LabError."""
    words = ("--server", "--one-off", "--bind", address, "--port", str(PORT))
    serving = await server.start("iperf3", *words, log="iperf3-server")
    try:
        words = ("--client", address, "--time", f"{seconds:g}", *options)
        return await _client(client, serving, seconds + GRACE, *words)
    finally:
        await serving.kill()


async def _iperf(bed: Testbed, tunnel: Tunnel, seconds: float, *options: str) -> Any:
    return await stream(bed.one, bed.two, tunnel.hosts[1], seconds, *options)


async def _client(client: Machine, server: Process, patience: float, *words: str) -> Any:
    """Run a test's client program, retrying while its server starts."""
    deadline = time.monotonic() + 10.0
    while True:
        output = await client.run("iperf3", "--json", "--port", str(PORT), *words, check=False, timeout=patience)
        with suppress(ValueError):
            document = json.loads(output.stdout)
            if "unable to connect" not in (iperf.refusal(document) or ""):
                return document
        if not server.is_running or time.monotonic() > deadline:
            raise LabError(f"iperf3 does not answer: {server.last_lines(3)} {output.stderr.strip()}")
        await asyncio.sleep(0.05)
