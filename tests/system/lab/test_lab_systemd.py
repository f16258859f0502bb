"""Machines of the lab boot a real systemd."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kairos_testing.agents import Agent, Network, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab, LabError

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root")


@pytest.mark.thorough
@needs_root
async def test_an_installed_agent_returns_after_a_reboot_and_after_a_power_cut() -> None:
    async with Lab(1, systemd=True) as lab:
        install_fake_k3s(lab.programs)
        [machine] = lab.machines
        agent = Agent(machine)
        agent.configure(Network.new(1).cloud_config())

        async def identity() -> str:
            [status] = await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a ready engine")
            return str(status["me"]["peer"])

        assert "as a service of systemd" in (await machine.run("kairos", "install")).stdout
        first = await identity()
        await machine.reboot()
        assert await identity() == first
        await machine.power_off()
        await machine.power_on()
        assert await identity() == first
        assert (await machine.run("systemctl", "is-active", "kairos", "k3s")).stdout == "active\nactive\n"
        assert (await machine.run("systemctl", "is-system-running", "--wait")).stdout == "running\n"
        assert "Started" in (await machine.run("journalctl", "--unit=kairos")).stdout


@needs_root
async def test_a_lab_machine_with_systemd_leaves_nothing_on_the_host() -> None:
    def traces() -> list[object]:
        return [os.statvfs("/sys/fs/cgroup").f_flag, os.path.lexists("/dev/log"), os.listdir("/etc/systemd/system")]

    before = traces()
    async with Lab(1, systemd=True) as lab:
        [machine] = lab.machines
        unit = "[Service]\nType=exec\nPrivateTmp=yes\nExecStart=sleep 600\n"
        machine.path("/etc/systemd/system/private.service").write_text(unit)
        await machine.run("systemctl", "start", "private")
        boot = (await machine.run("cat", "/proc/sys/kernel/random/boot_id")).stdout.strip().replace("-", "")
        assert list(Path("/tmp").glob(f"systemd-private-{boot}-*"))
    assert not list(Path("/tmp").glob(f"systemd-private-{boot}-*"))
    assert not list(Path("/sys/fs/cgroup").glob(f"*/{lab.directory.name}"))
    assert traces() == before


async def test_a_lab_machine_with_systemd_requires_root() -> None:
    with pytest.raises(LabError, match="need root"):
        async with Lab(1, systemd=True, rootless=True, tunnel=False):
            pass
