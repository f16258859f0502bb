"""A cluster that began with only a token gets an operator key, by the steps of docs/how-to/operator-key.md."""

import signal

import pytest
import yaml

from kairos_core.crypto.identity import Identity
from kairos_testing.agents import Agent, install_engine, until
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.sites import Laptop, default_token, minimal_config, start_agents, until_ready

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]

TIMEOUT = 120.0
PROCEDURE = "Add a key to a network that has none"


async def restart_with_key(agent: Agent, token: str, key: str) -> None:
    agent.configure(minimal_config(token, operator=key))
    await agent.stop(signal.SIGTERM)
    await agent.start()
    await until_ready([agent])


async def until_reported(agent: Agent, *beginnings: str) -> None:
    """Wait until the agent's findings about the machines' keys begin with these texts."""

    def holds(seen) -> bool:
        found = (each for each in seen[0]["findings"] if each["check"] == "operator key")
        messages = [each["message"] for each in found if each["subject"] != "bridges"]
        return len(messages) == len(beginnings) and all(map(str.startswith, messages, beginnings, strict=True))

    await until([agent], holds, TIMEOUT, f"the findings {beginnings}")


async def require_access(laptop: Laptop) -> None:
    await laptop.run("kairos", "get-kubeconfig", "--merge")
    assert "node-1" in (await laptop.run("k3s", "kubectl", "get", "nodes")).stdout


@pytest.mark.remedy("kairos operator create", "kairos cluster confirm")
async def test_the_laptop_keeps_its_access_at_each_step_and_each_member_that_disagrees_is_named(lab: Lab) -> None:
    install_engine(lab)
    token = default_token()
    [master] = await start_agents([await lab.add("node-1")], token)
    [worker] = await start_agents([await lab.add("node-2")], token, role="master")
    await until_ready([master, worker])
    laptop = Laptop(await lab.add("laptop"), token)
    await laptop.run("kairos", "cluster", "move-master", "node-1", "--yes")
    await until_ready([master, worker])
    backup = (await laptop.run("kairos", "backup", "create")).stdout.split()[1].rstrip(":")
    assert "node-2 is online" in (await laptop.run("kairos", "logs", "node-1")).stdout
    assert PROCEDURE in (await laptop.run("kairos", "revoke", "node-2", check=False)).stderr

    created = await laptop.run("kairos", "operator", "create")
    assert PROCEDURE in created.stderr
    key = yaml.safe_load(created.stdout)["p2p"]["operator"]
    await restart_with_key(worker, token, key)
    await until_reported(worker, "node-1 has no operator key", "the cluster was restored or changed without")
    await until_reported(master, "this machine has no operator key, but node-2 has one")
    await require_access(laptop)

    await laptop.run("sh", "-c", 'echo "  operator: $0" >> ~/.config/kairos/kairos.yaml', key)
    # The automatic bridge restarts with the new file once the machines have its last write, the move of the master.
    await eventually(lambda: laptop.run("kairos", "operator", "orders"), TIMEOUT)
    too_early = await laptop.run("kairos", "get-kubeconfig", "--timeout", "5s", check=False)
    assert "kairos cluster confirm NODE" in too_early.stderr.splitlines()[-1]
    assert "Warning: node-1 has no operator key" in (await laptop.run("kairos", "cluster", "confirm", "node-1")).stderr
    await until_reported(worker, "node-1 has no operator key")
    await require_access(laptop)

    await restart_with_key(master, token, key)
    await until_reported(master)
    await require_access(laptop)
    assert "generation" in (await master.machine.run("kairos", "operator", "orders")).stdout
    assert "is intact" in (await laptop.run("kairos", "backup", "verify", backup)).stdout
    assert "node-2 is online" in (await laptop.run("kairos", "logs", "node-1")).stdout

    forgotten = Laptop(await lab.add("forgotten"), token)
    for command in ("get-kubeconfig --timeout 10m", "role set node-2 none"):
        refused = await forgotten.run("kairos", *command.split(), check=False)
        assert refused.code == 1
        assert "this bridge has no operator key, but node-1, node-2 have one" in refused.stderr
    assert "all 2 machines are ready" in (await forgotten.run("kairos", "status")).stdout

    later = await start_agents([await lab.add("node-3")], token)
    later += await start_agents([await lab.add("node-4")], token, operator=str(Identity(bytes(32)).peer_id))
    await until_reported(master, "node-3 has no operator key", "node-4 has another operator key")
    for agent in later:
        await restart_with_key(agent, token, key)
    await until_reported(master)
