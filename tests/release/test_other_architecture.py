"""The archive of the other CPU architecture runs under qemu-user."""

import json
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from kairos_deploy.builder.wheels import MACHINES
from release.tools import native_architecture

from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]

ROOT = Path(__file__).parents[2]
(OTHER,) = MACHINES.keys() - {native_architecture()}


@pytest.fixture
def emulated_kairos(archive_for: Callable[[str], Path], tmp_path: Path) -> Path:
    subprocess.run(["tar", "-xzf", archive_for(OTHER), "-C", tmp_path], check=True)
    programs = tmp_path / "kairos/bin"
    # The launchers' command, with the emulator in front: registering it in binfmt_misc would change the host.
    for launcher in (programs / "kairos", programs / "python"):
        launcher.write_text(launcher.read_text().replace("\nexec ", f"\nexec qemu-{MACHINES[OTHER]}-static "))
    return programs / "kairos"


def test_the_self_test_passes(emulated_kairos: Path) -> None:
    def output(*words: str) -> str:
        return subprocess.check_output([emulated_kairos, *words], text=True)

    assert output("self", "test").endswith("opened a TLS stream\n")
    versions = json.loads(output("version", "--json"))
    assert versions["kernel"].endswith(MACHINES[OTHER])
    assert {f"kairos-{each.name.replace('_', '-')}" for each in ROOT.glob("plugins/*/")} <= versions.keys()


async def test_two_agents_ping_each_other_through_the_vpn(emulated_kairos: Path) -> None:
    async with Lab(2) as lab:
        agents = [Agent(machine, str(emulated_kairos)) for machine in lab.machines]
        # qemu-user 7.2 lacks IP_MULTICAST_IF in setsockopt(2), which mDNS needs.
        discovery = {"peers": [f"{lab.machines[0].ipv4}:7373"], "plugins": {"disabled": ["discovery_mdns"]}}
        config = Network.new(2).cloud_config(role="none", **discovery)
        for agent in agents:
            agent.configure(config)
            await agent.start()
        seen = await until(agents, lambda seen: all("attached" in each["milestones"] for each in seen), 600, "the VPN")
        assert {each["me"]["arch"] for each in seen} == {MACHINES[OTHER]}
        for agent, other in zip(agents, reversed(seen), strict=True):
            ping = ("ping", "-I", "kairos0", "-c3", "-w10", "-s1200", other["me"]["address"])
            await eventually(partial(agent.machine.run, *ping), 120)
