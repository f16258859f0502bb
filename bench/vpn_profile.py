"""Profiles the data plane: `./run bench vpn_profile [--profile default|wire] [--loss PCT] [--test tcp1]`.

It runs one test of `./run bench vpn` with a probe in both data planes (`tunnels/probe/sitecustomize.py`), which times
each system call and cipher, and the interpreter in between. Results are microseconds per 60 kB of TCP, or per received
packet in packet tests. "10 + 5 (2 calls)" means 10 in both calls together, and 5 in Python until the next call. So the
time after a TUN read is routing and header work, and the time after encryption is preparing to send. In a TCP test, the
sender's inbound stages handle acknowledgements.

The probe slows the data plane. Its overhead is subtracted from the times, but not from the reported throughput.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
from tunnels import stages, testbed, trials
from tunnels.program import run_to_the_end
from tunnels.tunnel import Ours, data_plane

from kairos_testing.agents import Agent
from kairos_testing.lab import Lab, LabError, Machine, Process

SUPER_SEGMENT = 60_000
PROBE = Path(__file__).resolve().parent / "tunnels" / "probe"
_TOLD = "/run/bench/probe"
_SCRIPT = f"""#!/bin/sh
mkdir -p {_TOLD}
export PYTHONPATH={PROBE} KAIROS_BENCH_PROBE={_TOLD}
exec kairos "$@"
"""


class Probed(Ours):
    """Kairos agents whose data planes run with the profiler."""

    def __init__(self, program: Path) -> None:
        super().__init__()
        self._program = program

    def agent(self, machine: Machine) -> Agent:
        return Agent(machine, str(self._program))


async def read_probe(machine: Machine, agent: Process) -> dict[str, Any]:
    """Return the current readings of the profiler in a machine's data plane. Raises LabError."""
    pid = await data_plane(agent)
    file = machine.path(_TOLD)
    known = {path: path.stat().st_mtime_ns for path in file.glob("*.json")}
    os.kill(pid, signal.SIGUSR1)
    deadline = time.monotonic() + 5.0
    while time.monotonic() < deadline:
        for path in file.glob("*.json"):
            if known.get(path) != path.stat().st_mtime_ns:
                reading: dict[str, Any] = json.loads(path.read_text())
                return reading
        await asyncio.sleep(0.01)
    raise LabError(f"the data plane of {machine.name} did not write its measurements within 5 s")


def units_of(test: str, value: float, seconds: float) -> tuple[float, str]:
    """Return the amount of traffic that a test transferred, and the name of its unit."""
    if test in ("tcp1", "tcp4", "rev"):
        return value * 1e9 / 8 * seconds / SUPER_SEGMENT, "60 kB"
    if test in trials.ROUND_TRIPS:
        return float(trials.PINGS if test == "storm" else max(1, int(seconds / trials.PAUSE))), "ping"
    return value * 1e3 * seconds, "packet"


async def measure(profile: str, loss: float, test: str, seconds: float, congestion: str) -> dict[str, Any]:
    """Run one test between two agents with the profiler enabled."""
    async with Lab() as lab:
        bed = await testbed.lay(lab, profile, lossy=loss > 0, congestion=congestion)
        program = lab.directory / "kairos-probed"
        program.write_text(_SCRIPT)
        program.chmod(0o755)
        ours = Probed(program)
        await ours.start(bed)
        await ours.is_up(bed)
        if loss:
            await testbed.lose(bed, loss)
        pairs = list(zip(bed.machines, ours.daemons, strict=True))
        before = [await read_probe(*pair) for pair in pairs]
        sample = await trials.measure(test, bed, ours, (), seconds)
        after = [await read_probe(*pair) for pair in pairs]
    units, unit = units_of(test, sample.value, seconds)
    names = ("left, which sends", "right, which receives") if test != "rev" else ("left, receives", "right, sends")
    readings = dict(zip(names, zip(before, after, strict=True), strict=True))
    return {
        "test": test,
        "value": sample.value,
        "unit": unit,
        "sides": {name: stages.between(*pair, units) for name, pair in readings.items()},
        "idle": {name: stages.share_idle(*pair) for name, pair in readings.items()},
    }


@click.command()
@click.option("--profile", type=click.Choice(testbed.PROFILES), default="default", show_default=True)
@click.option("--loss", default=0.0, show_default=True, help="Percent of frames lost in each direction.")
@click.option("--test", type=click.Choice(list(trials.TESTS)), default="tcp1", show_default=True)
@click.option("--seconds", default=5.0, show_default=True, help="Duration of one test in seconds.")
@click.option("--congestion", default="", help="TCP congestion control. Default: this machine's.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(file: Path | None, **options: Any) -> None:
    """Measure the data plane's time per stage."""
    found = run_to_the_end(measure(**options))
    click.echo(f"result of the test {found['test']}: {found['value']:.3f}, measured with profiling enabled")
    click.echo(stages.table(found["sides"], found["unit"]))
    click.echo("waiting: " + ", ".join(f"{name} {share:.0%}" for name, share in found["idle"].items()))
    if file is not None:
        sides = {name: {stage: asdict(cost) for stage, cost in side.items()} for name, side in found["sides"].items()}
        file.write_text(json.dumps(found | {"sides": sides}, indent=2))


if __name__ == "__main__":
    main()
