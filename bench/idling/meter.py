"""Measures what the service `kairos` of one machine costs. The kernel does the counting, so nothing is slowed down."""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from arena.usage import cpu_seconds, distinct_bytes

from kairos_core.model import API_PORT
from kairos_core.registry.builtin_names import USUAL_PORT
from kairos_testing.lab import LabError, Machine
from kairos_testing.lab.namespaces import run

DAY = 86400
MB = 1e6

Figures = dict[str, float]
"""A node's results by name. "memory" is in MB. All others are per day, in MB, seconds or events."""

_TIMEOUT = 120.0
_SYN_SENT = 2  # linux/tcp_states.h

_KINDS = (
    ("traffic", '"eth0"'),
    ("traffic: gossip", f'"eth0" udp sport {USUAL_PORT}'),
    ("traffic: streams", f'"eth0" tcp sport {USUAL_PORT}'),
    ("traffic: streams", f'"eth0" tcp dport {USUAL_PORT} tcp sport != {USUAL_PORT}'),
    ("traffic: mDNS", '"eth0" udp dport 5353'),
    ("traffic: inside the VPN", '"kairos0"'),
)
"""The interface and the packets that each counter of nftables counts, in both directions."""


async def count_traffic(machine: Machine) -> None:
    """Add the counters of `_KINDS` to a machine. Raises LabError."""
    lines = ["table inet bench {"]
    for hook, side in (("prerouting", "iifname"), ("postrouting", "oifname")):
        lines.append(f"chain {hook} {{ type filter hook {hook} priority -400;")
        lines += [f'{side} {match} counter comment "{name}"' for name, match in _KINDS]
        lines.append("}")
    machine.path("/run/tmp/meter.nft").write_text("\n".join([*lines, "}\n"]))
    await machine.run("nft", "-f", "/run/tmp/meter.nft", timeout=_TIMEOUT)


async def measure(machine: Machine, seconds: float) -> Figures:
    """Watch a machine that has had `count_traffic`. Raises LabError, also if its agent has restarted meanwhile."""
    agent = await _agent(machine)
    began = time.monotonic()
    before = await _counters(machine)
    trace = await _trace(agent, machine.directory / "perf.data", seconds)
    elapsed = time.monotonic() - began
    after = await _counters(machine)
    if await _agent(machine) != agent:
        raise LabError(f"the agent of {machine.name} has restarted during the measurement")
    figures = {name: (value - before[name]) * DAY / elapsed for name, value in after.items()}
    events = count_events(trace)
    events.update(f"changed: {name}" for name in await _changed_files(machine, trace))
    figures |= {name: count * DAY / seconds for name, count in events.items()}
    figures["memory"] = distinct_bytes(_service(machine)) / MB
    return figures


def count_events(trace: str) -> Counter[str]:
    """Count the connections and programs in the output of `perf script`. A wrapper and its program count once."""
    programs = {pid: Path(file).name for file, pid in re.findall(r"filename=(.+) pid=(\d+) old_pid", trace)}
    events = Counter(f"programs: {name}" for name in programs.values())
    events["programs"] = len(programs)
    events["connections"] = trace.count("newstate=TCP_SYN_SENT")
    return events


def changed_inodes(trace: str) -> set[str]:
    """Return the numbers of the files that `perf script` shows as changed. A new access time is a change too."""
    return set(re.findall(r"bdi (?!\(unknown\))\S+: ino=(\d+)", trace))  # a file in memory has no device


async def _changed_files(machine: Machine, trace: str) -> list[str]:
    """Name the changed files. Of a file that is deleted or belongs to the host, only the number is known."""
    names = {number: f"inode {number}" for number in changed_inodes(trace)}
    if names:
        listed = await run(["find", str(machine.directory), "-xdev", "-printf", r"%i %P\n"], timeout=_TIMEOUT)
        for line in listed.stdout.splitlines():
            number, _, path = line.partition(" ")
            if number in names:
                names[number] = re.sub("^(disk|overlays/upper)", "", path)  # see machine.sh
    return list(names.values())


async def _agent(machine: Machine) -> Path:
    """Return the agent's directory in the host's /proc."""
    shown = await machine.run("systemctl", "show", "--property=MainPID", "--value", "kairos", timeout=_TIMEOUT)
    for process in _service(machine):
        with suppress(OSError):  # it has ended
            if re.search(rf"^NSpid:.*\t{shown.stdout.strip()}$", (process / "status").read_text(), re.MULTILINE):
                return process
    raise LabError(f"{machine.name} runs no agent")


def _service(machine: Machine) -> list[Path]:
    """Return the processes of a machine's service `kairos`, as directories of the host's /proc."""
    namespace = Path(f"/proc/{machine.pid}/ns/pid").readlink()
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended
            if (process / "ns/pid").readlink() == namespace and "/kairos.service" in (process / "cgroup").read_text():
                found.append(process)
    return found


async def _counters(machine: Machine) -> Counter[str]:
    found: Counter[str] = Counter()
    listed = await machine.run("nft", "list", "table", "inet", "bench", timeout=_TIMEOUT)
    for size, name in re.findall(r'bytes (\d+) comment "(.*)"', listed.stdout):
        found[name] += int(size) / MB
    log = await machine.run("journalctl", "--quiet", "--unit=kairos", "--output=json", timeout=_TIMEOUT)
    found["log lines"] = len(log.stdout.splitlines())
    for process in _service(machine):
        # Both include the children that the process has waited for.
        with suppress(OSError):
            found["cpu"] += cpu_seconds([process])
            found["written"] += int(re.findall(r"^write_bytes: (\d+)", (process / "io").read_text(), re.M)[0]) / MB
    # Without its children: it inherits the processes that Kubernetes leaves behind.
    user, system = _status(Path(f"/proc/{machine.pid}"))[11:13]
    found["cpu: systemd"] = (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
    found["cpu"] += found["cpu: systemd"]
    return found


def _status(process: Path) -> list[str]:
    """Return the fields of /proc/PID/stat from the third on. Source: proc_pid_stat(5)."""
    return (process / "stat").read_text().rpartition(")")[2].split()


async def _trace(agent: Path, file: Path, seconds: float) -> str:
    """Record the programs, API connections and changed files of an agent and its new children for some seconds."""
    record = ["perf", "record", "--no-buildid", "--no-buildid-cache", "--no-bpf-event", "--synth=no"]
    record += [f"--output={file}", "--event=sched:sched_process_exec", "--event=sock:inet_sock_set_state"]
    record += [f"--filter=newstate == {_SYN_SENT} && dport == {API_PORT}"]
    record += ["--event=writeback:writeback_dirty_inode"]
    record += [f"--pid={agent.name}", "--", "sleep", str(seconds)]
    await _perf(record, seconds + _TIMEOUT)
    return await _perf(["perf", "script", f"--input={file}", "--fields=trace:trace"], _TIMEOUT)


async def _perf(command: list[str], timeout: float) -> str:
    output = await run(command, timeout=timeout)
    if output.code:
        raise LabError(f"{' '.join(command[:2])} has failed: {output.stderr.strip()}")
    return output.stdout
