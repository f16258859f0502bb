"""A cluster whose data is in an external database, with real agents and the fake k3s."""

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from kairos_testing.lab import Lab
from tests.system.backups.test_restore import KEY, TIMEOUT, create, kairos, names

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]


async def test_masters_can_be_added(lab: Lab) -> None:
    install_engine(lab)
    network, machines = Network.new(3, operator=True), [await lab.add(f"node-{number}") for number in (1, 2, 3)]
    agents = await launch(machines, network, auto={"ha": {"external_db": f"sqlite://{lab.directory}/shared.db"}})
    seen = await until(agents, lambda seen: all(each["phase"] == "ready" for each in seen), TIMEOUT, "a cluster")
    [master] = [agent for agent, status in zip(agents, seen, strict=True) if status["me"]["role"] != "worker"]
    await create(master, "kept")
    master.machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    assert "node-1, node-2, node-3" in await kairos(master.machine, "cluster", "grow", "--masters", "3", "--yes")
    for agent in agents:
        assert "kept" in await names(agent, "namespaces")
