"""Checks timing targets that are met only on an idle machine: `./run bench timings [NAME ...] [--rounds N]`.

    names        seconds from the VPN being up until four machines resolve a node's name
    pods         seconds of interrupted pod traffic when an agent and its data plane are killed and restarted
    power_cut    seconds until a node's status reports that one of five machines has lost power
    retransmits  TCP retransmissions per lost VPN datagram, at 1 % loss and 200 Mbit/s
    help         CPU seconds of `kairos --help`; each shell completion starts the command too
    status       wall seconds of `kairos status` on a node of a three-machine cluster

Each round uses a new lab. The exit code is 1 if a median exceeds its target.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import sys
import time
from itertools import pairwise
from statistics import median

import click
from tunnels import testbed, trials
from tunnels.pods import OursWithPods, Pods
from tunnels.program import run_to_the_end
from tunnels.tunnel import Ours, data_plane, output_of

from kairos_testing.agents import Network, Status, install_engine, launch, until
from kairos_testing.lab import Lab

TIMEOUT = 90.0
PING_INTERVAL = 0.1
STATUS_RUNS = 10


async def names(lab: Lab) -> float:
    install_engine(lab)
    agents = await launch([await lab.add(f"node-{n}") for n in range(4)], Network.new(4), dns=True)
    seen = await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), TIMEOUT, "the VPN")
    script = "until getent hosts node-2.kairos; do sleep 0.1; done"
    await asyncio.gather(*(machine.run("sh", "-c", script, timeout=TIMEOUT) for machine in lab.machines))
    return time.time() - max(each["milestones"]["attached"] for each in seen)


async def pods(lab: Lab) -> float:
    vpn = OursWithPods(lab)
    path = Pods()
    bed = await testbed.lay(lab, "default", lossy=False)
    for tunnel in (vpn, path):
        await tunnel.start(bed)
        await tunnel.is_up(bed)
    ping = await path.ends(bed).one.start("ping", "-n", f"-i{PING_INTERVAL}", path.hosts[1])
    pid = await data_plane(vpn.daemons[1])
    await vpn.agents[1].stop(signal.SIGKILL)
    os.kill(pid, signal.SIGKILL)
    await vpn.agents[1].start()
    await path.is_up(bed)
    await asyncio.sleep(2)  # so that replies follow the gap
    replies = sorted(map(int, re.findall(r"icmp_seq=(\d+) ttl", ping.log.read_text())))
    return max(later - earlier for earlier, later in pairwise([0, *replies])) * PING_INTERVAL


async def power_cut(lab: Lab) -> float:
    def summary(seen: list[Status]) -> str:
        return str(seen[0]["verdict"]["message"])

    install_engine(lab)
    agents = await launch([await lab.add(f"node-{n}") for n in range(5)], Network.new(5))
    await until(agents[:1], lambda seen: summary(seen) == "all 5 machines are ready", TIMEOUT, "a cluster")
    began = time.monotonic()
    await agents[-1].machine.power_off()
    await until(agents[:1], lambda seen: summary(seen).startswith(agents[-1].name), TIMEOUT, "the failure report")
    return time.monotonic() - began


async def retransmits(lab: Lab) -> float:
    """Return how many segments TCP retransmits for each VPN datagram that is lost.

    If the VPN does not resend the datagram, a whole GSO packet is lost, and the result is about 5.
    """
    vpn = Ours()
    bed = await testbed.lay(lab, "wire", lossy=True)
    await vpn.start(bed)
    await vpn.is_up(bed)
    await testbed.lose(bed, 1)
    result = await trials.stream(bed.one, bed.two, vpn.hosts[1], 3, "--bitrate", "200M", "--length", "256K")
    sent = await bed.one.run("cat", f"/sys/class/net/{testbed.CABLE}/statistics/tx_packets")
    return result["end"]["sum_sent"]["retransmits"] / (int(sent.stdout) / 100)


async def help_cpu(_: Lab) -> float:
    before = os.times()
    output_of(sys.executable, "-m", "kairos_app.cli", "--help")
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


async def status(lab: Lab) -> float:
    install_engine(lab)
    agents = await launch([await lab.add(f"node-{n}") for n in range(3)], Network.new(3))
    await until(agents, lambda seen: all(each["verdict"]["verdict"] == "ok" for each in seen), TIMEOUT, "a cluster")
    began = time.monotonic()
    await agents[0].machine.run("sh", "-ec", "kairos status;" * STATUS_RUNS)
    return (time.monotonic() - began) / STATUS_RUNS


TARGETS = {
    "names": (names, 2.0),
    "pods": (pods, 3.0),
    "power_cut": (power_cut, 5.0),
    "retransmits": (retransmits, 2.0),
    "help": (help_cpu, 0.3),
    "status": (status, 0.3),
}


async def measure(name: str, rounds: int) -> bool:
    """Print one measurement, and return True if its median meets the target."""
    function, target = TARGETS[name]
    values = []
    for _ in range(rounds):
        async with Lab() as lab:
            values.append(await function(lab))
    click.echo(f"{name:12} median {median(values):.2f}, worst {max(values):.2f}, target {target:g}")
    return median(values) <= target


@click.command()
@click.argument("chosen", nargs=-1, type=click.Choice(list(TARGETS)))
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True, help="Rounds to take the median of.")
def main(chosen: tuple[str, ...], rounds: int) -> None:
    """Measure name resolution, pod outages, failure detection, TCP retransmissions and CLI startup."""
    if missed := [name for name in chosen or TARGETS if not run_to_the_end(measure(name, rounds))]:
        raise click.ClickException(f"these measurements were slower than their targets: {', '.join(missed)}")


if __name__ == "__main__":
    main()
