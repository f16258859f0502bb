"""A machine of the lab shares the host's kernel, and must not set it."""

from __future__ import annotations

import os
import secrets
from pathlib import Path

import pytest

from kairos_testing.lab import Lab

pytestmark = pytest.mark.system

KUBELET = ("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops")
"""What a kubelet sets at its start, and ends where it cannot. Source: k8s.io/kubelet, setupKernelTunables."""

PIDS = Path("/sys/fs/cgroup/pids")


def host(setting: str) -> str:
    return Path("/proc/sys", setting).read_text().strip()


async def test_what_a_kubelet_sets_holds_on_its_machine_alone(lab: Lab) -> None:
    machine = await lab.add("one")
    before = [host(setting) for setting in KUBELET]
    mounts = (await machine.run("cat", "/proc/self/mountinfo")).stdout
    assert all(f" /proc/sys/{setting} " in mounts for setting in KUBELET), "nothing is written before it is safe"
    for setting, value in zip(KUBELET, before, strict=True):
        other = "0" if value == "1" else "1"
        await machine.run("sh", "-c", f"echo {other} > /proc/sys/{setting}")
        assert (await machine.run("cat", f"/proc/sys/{setting}")).stdout.strip() == other
    assert [host(setting) for setting in KUBELET] == before


async def test_other_settings_of_the_kernel_cannot_be_written_and_those_of_the_network_can(lab: Lab) -> None:
    machine = await lab.add("one")
    before = host("vm/swappiness")
    assert (await machine.run("sh", "-c", f"echo {before} > /proc/sys/vm/swappiness", check=False)).code != 0
    await machine.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
    assert (await machine.run("cat", "/proc/sys/net/ipv4/ip_forward")).stdout == "1\n"


@pytest.mark.skipif(not os.access(PIDS / "tasks", os.W_OK), reason="needs root and cgroup v1")
async def test_beside_a_real_k3s_each_machine_has_its_own_cgroups_and_leaves_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "k3s").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    pods = f"kubepods-{secrets.token_hex(4)}"
    async with Lab(2) as lab:
        one, other = lab.machines
        await one.run("mkdir", f"{PIDS}/{pods}")
        await one.run("sh", "-c", f"sleep 600 >/dev/null 2>&1 & echo $! > {PIDS}/{pods}/cgroup.procs")
        assert pods not in (await other.run("ls", str(PIDS))).stdout
        mounts = [line.split() for line in (await one.run("cat", "/proc/self/mountinfo")).stdout.splitlines()]
        assert {each[3] for each in mounts if each[4] == str(PIDS)} == {f"/{lab.directory.name}/{one.name}"}
        await one.power_off()
        await one.power_on()
    assert not (PIDS / pods).exists()
    assert not list(PIDS.parent.glob(f"*/{lab.directory.name}"))
