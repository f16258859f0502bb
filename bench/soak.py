"""A soak test of the VPN: `./run bench soak --minutes 60 [--loss 1] [--roam 60] [--mbits 20] [--json FILE]`.

Two agents run with 1 % frame loss in each direction and a steady load (`tunnels/pulse.py`: 50 echoes per second and a
TCP stream). Sessions rekey every two minutes, and one machine changes its address periodically. The report has the
memory growth of each process from the first tenth of the readings to the last, every gap longer than 0.3 s, the
handshake count, and drops by reason. The first minute (or the first fifth of a short run) is warm-up. The exit code is
1 if a limit in `tunnels/endurance.py` is missed.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import click
from arena.meters import resident_bytes
from tunnels import endurance, testbed
from tunnels.program import run_to_the_end, tell
from tunnels.tunnel import Ours, data_plane

from kairos_testing.lab import Lab, LabError

PULSE = str(Path(__file__).resolve().parent / "tunnels" / "pulse.py")
WARM_UP = 60.0
READINGS = 200
AWAY = 100
"""The offset by which the roaming machine's host number alternates."""


class Soak:
    """One soak test on a testbed with a running VPN."""

    def __init__(self, bed: testbed.Testbed, ours: Ours) -> None:
        self._bed = bed
        self._ours = ours
        self._rss: dict[str, list[int]] = defaultdict(list)
        self._roamings = 0

    async def run(self, seconds: float, roam_every: float, mbits: float) -> endurance.Noted:
        """Apply the load and record the results. Raises LabError if a process exits meanwhile."""
        bed = self._bed
        address = self._ours.hosts[1]
        words = (sys.executable, "-I", PULSE)
        limit = seconds + 60.0
        beside = [asyncio.create_task(self._read_memory(seconds)), asyncio.create_task(self._roam(roam_every))]
        try:
            served, beaten = await asyncio.gather(
                bed.two.run(*words, "serve", address, timeout=limit),
                bed.one.run(*words, "beat", address, f"{seconds:g}", f"{mbits:g}", timeout=limit),
            )
            for task in beside:
                if task.done():
                    task.result()  # raises the task's error
        finally:
            for task in beside:
                task.cancel()
            await asyncio.gather(*beside, return_exceptions=True)
        heard = json.loads(served.stdout)
        said = json.loads(beaten.stdout)
        return endurance.Noted(
            self._rss, said["udp"], heard["tcp"], await testbed.answers(bed), self._roamings, said["broken"]
        )

    async def _read_memory(self, seconds: float) -> None:
        await asyncio.sleep(min(WARM_UP, seconds / 5))
        while True:
            for machine, agent in zip(self._bed.machines, self._ours.daemons, strict=True):
                self._rss[f"{machine.name} agent"].append(resident_bytes(await agent.pid()))
                self._rss[f"{machine.name} data plane"].append(resident_bytes(await data_plane(agent)))
            await asyncio.sleep(seconds / READINGS)

    async def _roam(self, every: float) -> None:
        machine = self._bed.two
        home = machine.link.host
        while every:
            await asyncio.sleep(every)
            here, there = (home, home + AWAY) if self._roamings % 2 == 0 else (home + AWAY, home)
            await testbed.roam(machine, here, there)
            self._roamings += 1
            tell(f"{time.time():.1f} {machine.name} is at {there} now")


async def measure(minutes: float, loss: float, roam_every: float, mbits: float) -> dict[str, Any]:
    """Run a soak test of the VPN. Raises LabError."""
    async with Lab() as lab:
        bed = await testbed.lay(lab, "wire", lossy=True)
        ours = Ours()
        await ours.start(bed)
        await ours.is_up(bed)
        planes = [await data_plane(agent) for agent in ours.daemons]
        await testbed.lose(bed, loss)
        noted = await Soak(bed, ours).run(60 * minutes, roam_every, mbits)
        if planes != [await data_plane(agent) for agent in ours.daemons]:
            raise LabError("a VPN data plane process crashed and was restarted during the soak test")
        drops = [(await agent.status() or {}).get("drops", {}) for agent in ours.agents]
    found = endurance.report(noted, 60 * minutes)
    return {"minutes": minutes, "loss": loss, "roam": roam_every, "mbits": mbits, **found, "drops": drops}


@click.command()
@click.option("--minutes", default=60.0, show_default=True, help="How long.")
@click.option("--loss", type=click.FloatRange(0, 50), default=1.0, show_default=True, help="Percent of frames lost.")
@click.option("--roam", default=60.0, show_default=True, help="Seconds between two changes of address; 0: never.")
@click.option("--mbits", default=20.0, show_default=True, help="The rate of the stream, Mbit/s.")
@click.option("--json", "file", type=click.Path(path_type=Path), help="Write the results to a file.")
def main(minutes: float, loss: float, roam: float, mbits: float, file: Path | None) -> None:
    """Test the VPN for stalls and memory growth over a long run."""
    found = run_to_the_end(measure(minutes, loss, roam, mbits))
    if file is not None:
        file.write_text(json.dumps(found, indent=2))
    click.echo(json.dumps(found, indent=2))
    if missed := [bound for bound, is_met in found["bounds"].items() if not is_met]:
        raise click.ClickException("missed: " + "; ".join(missed))


if __name__ == "__main__":
    main()
