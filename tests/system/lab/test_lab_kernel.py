"""A lab machine shares the host's kernel, and must not change its settings."""

from __future__ import annotations

import os
import secrets
import sys
from pathlib import Path

import pytest

from kairos_testing.lab import ForkServer, Lab, Machine

pytestmark = pytest.mark.system

KUBELET = ("vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops")
"""The sysctls that a kubelet must set at startup. Source: k8s.io/kubelet, setupKernelTunables."""

CGROUPS = Path("/sys/fs/cgroup")
IS_V2 = (CGROUPS / "cgroup.controllers").exists()
PIDS = CGROUPS if IS_V2 else CGROUPS / "pids"
"""The hierarchy that has the controller `pids`."""

needs_cgroups = pytest.mark.skipif(
    not os.access(PIDS / "cgroup.procs", os.W_OK), reason="needs root and writable cgroups"
)


def host(setting: str) -> str:
    return Path("/proc/sys", setting).read_text().strip()


async def test_the_kubelets_sysctls_apply_only_to_its_machine(lab: Lab) -> None:
    machine = await lab.add("one")
    before = [host(setting) for setting in KUBELET]
    mounts = (await machine.run("cat", "/proc/self/mountinfo")).stdout
    assert all(f" /proc/sys/{setting} " in mounts for setting in KUBELET), "nothing is written before it is safe"
    for setting, value in zip(KUBELET, before, strict=True):
        other = "0" if value == "1" else "1"
        await machine.run("sh", "-c", f"echo {other} > /proc/sys/{setting}")
        assert (await machine.run("cat", f"/proc/sys/{setting}")).stdout.strip() == other
    assert [host(setting) for setting in KUBELET] == before


async def test_network_sysctls_are_writable_and_other_sysctls_are_not(lab: Lab) -> None:
    machine = await lab.add("one")
    before = host("vm/swappiness")
    assert (await machine.run("sh", "-c", f"echo {before} > /proc/sys/vm/swappiness", check=False)).code != 0
    await machine.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
    assert (await machine.run("cat", "/proc/sys/net/ipv4/ip_forward")).stdout == "1\n"


@pytest.fixture
def k3s(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put an executable named k3s on the PATH, which the lab treats as a real one."""
    (tmp_path / "k3s").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)


@needs_cgroups
@pytest.mark.usefixtures("k3s")
async def test_with_a_real_k3s_each_machine_has_its_own_cgroups_and_removes_them() -> None:
    pods = f"kubepods-{secrets.token_hex(4)}"
    async with Lab(2) as lab:
        one, other = lab.machines
        await one.run("mkdir", f"{PIDS}/{pods}")
        await one.run("sh", "-c", f"sleep 600 >/dev/null 2>&1 & echo $! > {PIDS}/{pods}/cgroup.procs")
        assert (PIDS / lab.directory.name / one.name / pods / "pids.current").read_text() == "1\n"
        assert pods not in (await other.run("ls", str(PIDS))).stdout
        mounts = [line.split() for line in one.path("/proc/1/mountinfo").read_text().splitlines()]
        assert {each[3] for each in mounts if each[4] == str(PIDS)} == {f"/{lab.directory.name}/{one.name}"}
        await one.power_off()
        await one.power_on()
        if IS_V2:
            await check_what_a_kubelet_needs_of_cgroup_v2(one)
    assert not (PIDS / pods).exists()
    assert not branches_of(lab)


@needs_cgroups
async def test_a_container_machine_keeps_its_private_files_across_a_power_cut() -> None:
    name = secrets.token_hex(8)
    directories = ("/etc/kubernetes", "/var/lib/etcd", "/var/lib/containerd", "/opt/cni", "/usr/local/bin", "$HOME")
    files = " ".join(f"{directory}/{name}" for directory in directories)
    async with Lab(1, containers=True) as lab:
        [machine] = lab.machines
        await machine.run("sh", "-ec", f"mkdir -p {' '.join(directories)}; touch {files}")
        await machine.power_off()
        await machine.power_on()
        assert len((await machine.run("sh", "-c", f"ls {files}")).stdout.split()) == len(directories)
        assert not [file for file in files.split() if os.path.exists(os.path.expandvars(file))]
        assert (await machine.run("findmnt", "--noheadings", "--output=PROPAGATION", "/")).stdout == "shared\n"


@needs_cgroups
async def test_a_frozen_machine_runs_nothing_until_it_resumes_and_can_be_switched_off() -> None:
    async with Lab(2, containers=True) as lab:
        frozen, other = lab.machines
        await frozen.freeze()
        waiting = await frozen.start("true")
        await other.run("ping", "-c", "3", "-i", "0.2", frozen.ipv4)  # its kernel still answers
        assert waiting.is_running
        await frozen.resume()
        assert await waiting.wait() == 0
        await frozen.freeze()
    assert not branches_of(lab)


async def check_what_a_kubelet_needs_of_cgroup_v2(machine: Machine) -> None:
    """Check that the root cgroup delegates its controllers, and that each process is in a cgroup below the root."""
    controllers = (await machine.run("cat", f"{CGROUPS}/cgroup.subtree_control")).stdout.split()
    assert {"cpu", "cpuset", "memory", "pids"} <= set(controllers)
    assert (await machine.run("cat", "/proc/1/cgroup", "/proc/self/cgroup")).stdout == "0::/init.scope\n" * 2


@needs_cgroups
@pytest.mark.usefixtures("k3s")
async def test_a_forked_process_is_in_the_same_cgroups_as_other_processes(tmp_path: Path) -> None:
    (tmp_path / "own_cgroups.py").write_text("def show(): print(open('/proc/self/cgroup').read(), end='')")
    with ForkServer({"show": "own_cgroups:show"}, [], [tmp_path]) as forks:
        async with Lab(1, forks=forks) as lab:
            [machine] = lab.machines
            assert (await machine.run("show")).stdout == (await machine.run("cat", "/proc/self/cgroup")).stdout


@needs_cgroups
@pytest.mark.usefixtures("k3s")
async def test_a_rootless_lab_creates_no_cgroups() -> None:
    async with Lab(1, rootless=True, tunnel=False) as lab:
        assert (await lab.machines[0].run("cat", "/proc/self/cgroup")).stdout == Path("/proc/self/cgroup").read_text()
        assert not branches_of(lab)


def branches_of(lab: Lab) -> list[Path]:
    return [*CGROUPS.glob(lab.directory.name), *CGROUPS.glob(f"*/{lab.directory.name}")]


@pytest.mark.parametrize("has_systemd", [False, pytest.param(True, marks=needs_cgroups)])
async def test_no_process_of_a_machine_without_ipv6_can_open_an_ipv6_socket(has_systemd: bool) -> None:
    async with Lab(systemd=has_systemd) as lab:
        machine = await lab.add("hardened", has_ipv6=False)
        await machine.power_off()
        await machine.power_on()
        assert "Seccomp:\t2" in machine.path("/proc/1/status").read_text()  # services inherit the filter
        opened = await machine.run(sys.executable, "-c", "import socket; socket.socket(10)", check=False)
        assert "Address family not supported" in opened.stderr
        assert not (await machine.run("ip", "-6", "-o", "address")).stdout
        assert not (await machine.run("ls", "/proc/sys/net/ipv6")).stdout
        other = await lab.add("usual")
        await other.run("ping", "-c1", machine.ipv4)
        await other.run("ping", "-c1", "::1")
