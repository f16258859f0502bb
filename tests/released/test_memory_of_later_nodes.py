"""A machine that joins a cluster from 0.6.0 gives its pods all memory. One that joins a cluster from 0.7.0 does not."""

import json
import signal

import pytest

from kairos_testing.agents import Agent
from kairos_testing.fleets import LabFleet
from kairos_testing.lab import Lab

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1200)]


async def add(fleet, name, program="kairos"):
    node = Agent(await fleet.lab.add(name), program)
    node.configure(fleet.network.cloud_config(role="worker" if fleet.nodes else "master"))
    fleet.nodes.append(node)
    await node.start()
    await fleet.wait_until_ready()
    return node


def has_reserve(node):
    state = json.loads(node.machine.path("/var/lib/kairos/engine_k3s/state.json").read_text())
    return any("system-reserved=memory" in node.machine.path(each).read_text() for each in state["files"])


@pytest.mark.parametrize(("version", "expected"), [("0.6.0", False), ("0.7.0", True)])
async def test_later_nodes_follow_the_master_after_its_upgrade(program_of, version, expected):
    older = program_of(version)
    async with Lab(containers=True) as lab:
        fleet = await LabFleet.create(lab)
        master = await add(fleet, "master", older)
        await master.stop(signal.SIGTERM)
        fleet.nodes[0] = Agent(master.machine)
        await fleet.nodes[0].start()
        await fleet.wait_until_ready()
        await add(fleet, "after")
        assert [has_reserve(each) for each in fleet.nodes] == [expected] * 2
