"""One machine with a real k3s, as users have it: systemd, cgroup v2, and k3s' own configuration of containerd."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kairos_testing.agents import Network, until
from kairos_testing.isolation import ISOLATED
from kairos_testing.kubernetes import K3sRelease
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually, is_ready
from kairos_testing.kubernetes.selection import RELEASE
from kairos_testing.lab import LabError
from kairos_testing.vm import VirtualAgent, VirtualLab, VirtualMachine
from kairos_testing.vm.bundle import SHARED
from kairos_testing.vm.lab import HUB
from kairos_testing.vm.machine import STARTED

pytestmark = [pytest.mark.vm, pytest.mark.timeout(3600)]

ROOT = Path(__file__).parents[2]
DATA = "/var/lib/rancher/k3s"
CONTAINERD = f"{DATA}/agent/etc/containerd/config.toml"
CGROUPS = "/sys/fs/cgroup"
MIB = 1 << 20

MEGABYTES = 3072
RESERVE = 896 * MIB
"""The reserve of a master with that much memory."""

SERVE = """
mkdir /www
cat /proc/sys/kernel/random/boot_id /proc/self/oom_score_adj >/www/index.html
trap exit TERM
httpd -f -h /www & wait
"""
POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "web"},
    "spec": {"containers": [{"name": "web", "image": BUSYBOX, "command": ["sh", "-c", SERVE]}]},
}

INVENTORY = {
    "process": "ps -N --pid 2 --ppid 2 -o comm=",  # without the kernel's threads
    "mount": "findmnt --list --noheadings --output TARGET",
    "cgroup": f"find {CGROUPS} -type d",
    "device": "ls /sys/class/net",
    "firewall rule or chain": "{ iptables-save; ip6tables-save; } | sed -n '/^-A /p; /^:[^ ]* - /p'",
    # iptables cannot delete its own tables.
    "firewall table": "nft list tables | sed -E '/^table ip6? (filter|nat|mangle|raw)$/d'",
}

DIAGNOSIS = (
    "journalctl --boot --unit kairos --output short-monotonic --lines 60",
    "journalctl --boot --unit k3s --output short-monotonic --lines 100 | cut -c -400",
    "journalctl --boot --unit k3s --output short-monotonic --grep 'level=fatal|^F[0-9]|panic|exited' --lines 10",
    f"tail -n 20 {DATA}/agent/containerd/containerd.log",
    "dmesg | tail -n 10",
    "top -b -n 1 | head -n 15",
)


async def shell(machine: VirtualMachine, script: str) -> str:
    return (await machine.run("sh", "-c", script, timeout=STARTED)).stdout


async def read_number(machine: VirtualMachine, path: str) -> int:
    return int(await shell(machine, f"cat {path}"))


async def request_pods(machine: VirtualMachine, path: str, *options: str) -> Any:
    """Send a request to the API with curl, because each start of kubectl takes long without KVM."""
    tls = f"{DATA}/server/tls"
    keys = ("--cacert", f"{tls}/server-ca.crt", "--cert", f"{tls}/client-admin.crt", "--key", f"{tls}/client-admin.key")
    url = f"https://127.0.0.1:6443/api/v1/namespaces/default/pods{path}"
    return json.loads((await machine.run("curl", "-sS", "--max-time", "50", *keys, *options, url)).stdout)


async def create_pod(machine: VirtualMachine) -> None:
    answer = await request_pods(machine, "", "--header", "Content-Type: application/json", "--data", json.dumps(POD))
    if answer["kind"] != "Pod" and answer.get("reason") != "AlreadyExists":
        raise LabError(f"the pod was refused: {answer}")


async def fetch_page(machine: VirtualMachine) -> list[str]:
    pod = await request_pods(machine, "/web")
    if pod["kind"] != "Pod" or not is_ready(pod) or "podIP" not in pod["status"]:
        raise LabError(f"the pod is not ready: {pod['status']}")
    return (await machine.run("curl", "-fsS", "--max-time", "5", f"http://{pod['status']['podIP']}/")).stdout.split()


async def inventory(machine: VirtualMachine) -> set[str]:
    found = set()
    for kind, script in INVENTORY.items():
        found |= {f"{kind}: {line}" for line in (await shell(machine, script)).splitlines()}
    return found


@asynccontextmanager
async def step(machine: VirtualMachine, name: str) -> AsyncIterator[None]:
    """Print how long a step took, and the machine's logs if it fails."""
    began = time.monotonic()
    try:
        yield
    except BaseException:
        for script in DIAGNOSIS:
            with suppress(LabError):
                print(f"--- {script}", (await machine.run("sh", "-c", script, check=False)).stdout, sep="\n")
        raise
    finally:
        print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)


async def add_default_route(machine: VirtualMachine) -> None:
    """k3s needs one, also after a reboot. It ends at the lab's bridge, which refuses each DNS query at once."""
    command = f"/sbin/ip route add default via {HUB}"
    await machine.write("/etc/systemd/system/lab-link.service.d/route.conf", f"[Service]\nExecStartPost={command}\n")
    await machine.write("/etc/resolv.conf", f"nameserver {HUB}\n")
    await shell(machine, command)


async def install(machine: VirtualMachine, release: K3sRelease) -> None:
    sections = release.sections(elects=False)
    sections["k3s"]["install"] = {"source": SHARED}
    await machine.write("/etc/kairos/kairos.yaml", Network.new(1).cloud_config(sections=sections), 0o600)
    variables = "".join(f"Environment={name}={value}\n" for name, value in ISOLATED.items())
    await machine.write("/etc/systemd/system/kairos.service.d/isolated.conf", f"[Service]\n{variables}")
    await shell(machine, f"mkdir -p {DATA}/agent/images && cp {SHARED}/*.tar {DATA}/agent/images")
    await machine.run("kairos", "install", env=ISOLATED, timeout=STARTED)


async def until_ready(machine: VirtualMachine) -> None:
    await until([VirtualAgent(machine)], lambda seen: seen[0]["me"]["engine"] == "ready", STARTED, "k3s is ready")


async def check_pod(machine: VirtualMachine) -> None:
    boot_id, oom_score = await eventually(lambda: fetch_page(machine), STARTED)
    assert boot_id == (await shell(machine, "cat /proc/sys/kernel/random/boot_id")).strip()
    assert oom_score == "1000"  # it has no requests


async def require_lowest_oom_score(machine: VirtualMachine) -> None:
    """The agent has the default score for the moment in which it starts a program."""
    score = await read_number(machine, "/proc/$(systemctl show --property MainPID --value kairos)/oom_score_adj")
    if score != -999:
        raise LabError(f"the agent's OOM score is {score}")


async def check_memory(machine: VirtualMachine) -> None:
    total = 1024 * int(await shell(machine, "awk '/^MemTotal:/ { print $2 }' /proc/meminfo"))
    assert await read_number(machine, f"{CGROUPS}/kubepods.slice/memory.max") == total - RESERVE
    pod = await shell(machine, "cat /proc/$(pgrep --oldest --exact httpd)/cgroup")
    assert pod.startswith("0::/kubepods.slice/")
    for cgroup in ("system.slice", "system.slice/kairos.service"):
        assert await read_number(machine, f"{CGROUPS}/{cgroup}/memory.min") == 128 * MIB, cgroup
    await eventually(lambda: require_lowest_oom_score(machine), 60)


async def test_a_pod_runs_within_the_reserve_also_after_a_reboot_and_a_purge_leaves_nothing(tmp_path: Path) -> None:
    if not os.environ.get(RELEASE):
        pytest.skip(f"not run: it needs a release of k3s. Name its directory in {RELEASE}")
    # Without KVM, the import of the release's own images would take minutes, and so would its add-ons.
    release = replace(await asyncio.to_thread(K3sRelease.read, Path(os.environ[RELEASE])), own_images=(), addons=())
    images = tmp_path / "images.tar"
    images.write_bytes(release.images)
    projects = [ROOT, *sorted(path.parent for path in ROOT.glob("plugins/*/pyproject.toml"))]
    async with VirtualLab(projects, shared=[release.program, images]) as lab:
        [machine] = await lab.boot("node-1", megabytes=MEGABYTES, cpus=2)
        await add_default_route(machine)
        before = await inventory(machine)

        async with step(machine, "the installation"):
            await install(machine, release)
            await until_ready(machine)
        async with step(machine, "a pod"):
            await eventually(lambda: create_pod(machine), STARTED)
            await check_pod(machine)
            await check_memory(machine)
            assert await shell(machine, f"ls {DATA}/agent/etc/containerd/*.toml*") == f"{CONTAINERD}\n"  # no template
        async with step(machine, "a reboot"):
            await machine.reboot(STARTED)
            await check_pod(machine)
            await check_memory(machine)
            await until_ready(machine)
        async with step(machine, "a purge"):
            assert {each.partition(":")[0] for each in await inventory(machine) - before} == set(INVENTORY)
            purged = await machine.run("kairos", "uninstall", "--purge", "--yes", env=ISOLATED, timeout=STARTED)
            print(purged.stdout, purged.stderr)
            left = await inventory(machine) - before
            assert not left, "\n".join(sorted(left))
