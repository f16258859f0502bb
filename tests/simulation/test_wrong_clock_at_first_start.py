"""A new machine without a clock battery joins its cluster, even if its file lets it start one alone."""

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def late_machine(lab):
    install_engine(lab)
    network = Network.new(1)
    first = await launch([await lab.add("node-1")], network)
    await until(first, lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a cluster")
    machine = await lab.add("node-2")
    machine.set_clock_error(-2 * 86400)
    second = await launch([machine], network)
    await until(second, lambda seen: seen[0]["me"]["role"], 60, "a role")
    return (await second[0].status())["me"]["role"]


def test_a_new_machine_with_a_wrong_clock_creates_no_second_cluster():
    assert run(late_machine).result == "worker"
