"""Running the command that `kairos doctor` prints clears the finding."""

from __future__ import annotations

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab
from tests.system.backups.test_restore import create, names, until_roles
from tests.system.doctor.test_doctor_advice import KEY, configured, finding, findings, follow_advice

pytestmark = pytest.mark.system

FAULTS = {
    # command: (check, script that causes the finding)
    "chmod": ("secrecy", f"chmod 644 {CONFIG}"),
    "sysctl": ("forwarding", "echo 0 >/proc/sys/net/ipv4/ip_forward"),
    "ip link set": ("MTU", "ip link set eth0 mtu 1280"),
}


async def ready(agents: list[Agent]) -> list[str]:
    """Wait until Kubernetes is ready on all nodes, and return their roles."""
    seen = await until(agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 90, "a cluster")
    return [each["me"]["role"] for each in seen]


@pytest.mark.parametrize("command", FAULTS)
@pytest.mark.remedy("chmod", "sysctl", "ip link")
async def test_the_command_that_doctor_suggests_fixes_each_host_problem(lab: Lab, command: str) -> None:
    machine = await configured(lab, Network.new(1).cloud_config(vpn={"routes": ["192.168.77.0/24"]}))
    check, script = FAULTS[command]
    await machine.run("sh", "-ec", script)
    assert (await follow_advice(machine, check, command))["remedy"].startswith(command)


@pytest.mark.remedy("kairos start", "kairos engine start")
async def test_doctor_advice_starts_a_stopped_agent_and_stopped_kubernetes(lab: Lab) -> None:
    machine = await configured(lab, Network.new(1).cloud_config())
    agent = Agent(machine)
    agent.process = await machine.start(*(await finding(machine, "agent"))["remedy"].split())
    await ready([agent])
    assert {"agent", "clock"}.isdisjoint(each["check"] for each in await findings(machine)), "no clock to compare with"
    await machine.run("kairos", "engine", "stop")
    await follow_advice(machine, "Kubernetes", "kairos engine start")
    await ready([agent])


@pytest.mark.thorough
@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.timeout(600)
async def test_the_advice_after_refusing_a_second_master_keeps_the_data(lab: Lab, has_key: bool) -> None:
    install_engine(lab)
    network, key = Network.new(1, operator=has_key), KEY if has_key else {}
    laptop, master, *workers = [await lab.add(name) for name in ("laptop", "master", "one", "two")]
    laptop.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    Agent(laptop).configure(network.cloud_config())
    await laptop.start("kairos", "bridge", "--config", CONFIG, env=key)
    agents = await launch([master], network)
    await ready(agents)
    agents += await launch(workers, network)
    await ready(agents)
    await create(agents[0], "kept")
    await until([*agents, Agent(laptop)], lambda seen: len({each["digest"] for each in seen}) == 1, 60, "one ledger")

    refused = await laptop.run("kairos", "role", "set", "one", "master", env=key, check=False)
    assert refused.code == 1
    assert await ready(agents) == ["master", "worker", "worker"]
    grow, move = refused.stderr.replace("NODE", "one").split("`")[1::2]
    await laptop.run(*move.split(), "--yes", env=key, timeout=240)
    await until_roles(dict(zip(agents, ("worker", "master", "worker"), strict=True)))
    await laptop.run(*grow.split(), "--yes", env=key, timeout=240)
    assert all(role.startswith("master") for role in await ready(agents))
    assert "kept" in await names(agents[2], "namespaces")


@pytest.mark.remedy("kairos role set")
async def test_the_suggested_command_demotes_a_second_manually_configured_master(lab: Lab) -> None:
    install_engine(lab)
    network = Network.new(1)
    agents = await launch([await lab.add("one")], network)
    await ready(agents)
    [late] = await launch([await lab.add("two")], network, role="master")
    [status] = await until([late], lambda seen: "kairos role set" in seen[0]["me"]["message"], 60, "the advice")
    await late.machine.run(*status["me"]["message"].rpartition(": ")[2].split())
    assert await ready([*agents, late]) == ["master", "worker"]
    assert (await finding(late.machine, "clock"))["message"] == "this machine's clock agrees with 1 other machine"
