"""New machines without a clock battery join their cluster, even if they are enough to start another one."""

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation


async def late_machines(lab, count):
    install_engine(lab)
    network = Network.new(count)
    first = await launch([await lab.add(f"old-{number}") for number in range(count)], network)
    await until(first, lambda seen: seen[0]["me"]["engine"] == "ready", 60, "a cluster")
    machines = [await lab.add(f"new-{number}") for number in range(count)]
    for machine in machines:
        machine.set_clock_error(-200 * 86400)
    second = await launch(machines, network)
    seen = await until(second, lambda seen: all(each["me"]["role"] for each in seen), 60, "roles")
    return [each["me"]["role"] for each in seen]


@pytest.mark.parametrize("count", [1, 2])
def test_new_machines_with_a_wrong_clock_create_no_second_cluster(count):
    assert run(late_machines, count).result == ["worker"] * count
