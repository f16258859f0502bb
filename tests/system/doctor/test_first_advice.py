"""Advice runs as printed where the user is: on a laptop, and with a read-only hosts file."""

import json

import pytest

from kairos_testing.agents import Network, launch, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError

pytestmark = [pytest.mark.system, pytest.mark.thorough]


async def remedies(machine, check, env=None):
    findings = json.loads((await machine.run("kairos", "doctor", "--json", env=env, check=False, timeout=60)).stdout)
    return [each["remedy"] for each in findings if each["check"] == check and each["verdict"] != "ok"]


async def until_remedies(machine, check, *, exist, env=None):
    async def attempt():
        if bool(found := await remedies(machine, check, env)) != exist:
            raise LabError(f"the remedies for {check} are {found}")
        return found

    return await eventually(attempt, 90)


@pytest.mark.remedy("kairos bridge")
async def test_the_doctor_on_a_laptop_starts_a_bridge_or_advises_one():
    async with Lab(1) as lab:
        [laptop], home = lab.machines, {"HOME": "/var/lib/kairos/home", "XDG_CONFIG_HOME": ""}
        await laptop.run("kairos", "init", "--yes", "--engine=kubeadm", env=home, timeout=60)
        manual = home | {"KAIROS_AUTOSTART": "off"}
        assert await remedies(laptop, "agent", manual) == ["kairos bridge"]
        assert await remedies(laptop, "agent", home) == []
        await laptop.start("kairos", "bridge", env=home)
        await until_remedies(laptop, "agent", exist=False, env=manual)


async def test_the_advice_for_a_hosts_file_in_a_read_only_store_makes_it_writable():
    store = """mkdir /run/store; cp /etc/hosts /run/store; ln -sf /run/store/hosts /etc/hosts
        mount --bind /run/store /run/store; mount -o remount,bind,ro /run/store"""
    async with Lab(1) as lab:
        [machine] = lab.machines
        await machine.run("sh", "-ec", store)
        agents = await launch([machine], Network.new(1), role="none", dns=True)
        await until(agents, lambda seen: "attached" in seen[0]["milestones"], 60, "the VPN")
        [remedy] = await until_remedies(machine, "hosts file", exist=True)
        await machine.run("sh", "-c", remedy.partition(": ")[2])
        await until_remedies(machine, "hosts file", exist=False)
