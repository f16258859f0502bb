"""The commands that `kairos doctor` prints for the cluster and the network secret clear their findings."""

from __future__ import annotations

import signal

import pytest

from kairos_testing.agents import Agent, Network, install_engine, launch, until
from kairos_testing.lab import Lab
from kairos_testing.lab.site import add_site
from tests.system.backups.test_restore import form, names, until_roles
from tests.system.doctor.test_doctor_advice import KEY, NO_VPN, advice, cleared, findings, follow_advice, run_advice
from tests.system.doctor.test_doctor_remedies import ready
from tests.system.security.test_secret_rotation import (
    GOSSIP_ONLY,
    add_machines,
    give_key,
    new_network,
    operate,
    together,
    until_pending,
)

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(600)]


@pytest.mark.remedy("kairos cluster confirm")
async def test_doctor_advice_merges_two_competing_clusters_into_one(lab: Lab) -> None:
    install_engine(lab)
    machines = one, two = await add_machines(lab, 2)
    await lab.partition([one], [two])
    agents = await launch(machines, new_network(1), vpn=NO_VPN, peers=[f"{one.ipv4}:7373"])
    assert await ready(agents) == ["master", "master"]
    await two.run("kairos", "get-kubeconfig", "--timeout", "1m")  # an unused cluster would move by itself
    await lab.heal()
    give_key(one)
    found = await advice(one, "one cluster", "kairos cluster confirm")
    [command] = [each for each in found["commands"] if each.endswith(one.name)]
    await one.run(*command.split(), env=KEY)
    await follow_advice(two, "one cluster", "kairos cluster adopt")
    await cleared(one, "one cluster")
    await until_roles({agents[0]: "master", agents[1]: "worker"})


@pytest.mark.remedy("kairos role spare")
async def test_doctor_advice_marks_a_worker_as_the_replacement_for_a_lost_master(lab: Lab) -> None:
    install_engine(lab)
    network, (*masters, worker) = Network.new(2, 1, operator=True), await add_machines(lab, 3)
    await ready(await launch(masters, network, vpn=NO_VPN))
    assert await ready(await launch([worker], network, vpn=NO_VPN)) == ["worker"]
    masters[0].path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    await follow_advice(masters[0], "spares", "kairos role spare", NODE=worker.name)


@pytest.mark.remedy("kairos rotate")
async def test_doctor_advice_fixes_conflicting_secret_rotations_and_a_revoked_machine(lab: Lab) -> None:
    machines = one, two = await add_machines(lab, 2)
    agents = await launch(machines, new_network(2), peers=[f"{one.ipv4}:7373"], **GOSSIP_ONLY)
    await together(agents, "they meet")
    await lab.partition([one], [two])
    for agent in agents:
        await operate(agent, "rotate", "--yes")
    await lab.heal()
    await follow_advice(one, "network secret", "kairos rotate")
    await cleared(two, "network secret")

    await operate(agents[0], "revoke", two.name, "--yes")
    found = await advice(two, "agent", "kairos uninstall")
    assert "stop the agent" in found["message"]
    await agents[1].stop(signal.SIGTERM)
    await run_advice(two, found, "kairos uninstall")
    await cleared(two, "agent", "revoked")
    await agents[1].start()
    [pending] = await until_pending(agents[1])
    await run_advice(one, pending["verdict"], "kairos admit")
    await together(agents, "the machine is back with a new identity")


@pytest.mark.remedy("kairos leave")
async def test_doctor_advice_replaces_a_master_with_high_network_latency(lab: Lab) -> None:
    install_engine(lab)
    network, (*near, spare) = Network.new(3, 2), await add_machines(lab, 3)
    far, peers = await add_site(lab, "far", delay=0.15), [f"{each.ipv4}:7373" for each in near]
    agents = await launch([*near, far], network, peers=peers)
    await ready(agents)
    found = await advice(near[0], "distance", "run on far: kairos leave")
    for agent in agents:
        await agent.stop(signal.SIGTERM)
        agent.configure(network.cloud_config(peers=peers, site="there" if agent.machine is far else "here"))
        await agent.start()
    [worker] = await launch([spare], network, peers=peers, site="here")
    await ready([*agents, worker])
    await until(agents, lambda seen: all(each["verdict"]["verdict"] == "ok" for each in seen), 90, "all are ready")
    await run_advice(far, found, "kairos leave")
    await until_roles({worker: "master/ha"})
    await cleared(near[0], "distance", "far (")


@pytest.mark.remedy("kairos cluster move-master", "kairos restore")
async def test_doctor_advice_fixes_an_interrupted_master_move_and_a_lost_master(lab: Lab) -> None:
    cluster = await form(lab, 2)
    laptop, master, [worker] = cluster.admin, cluster.master, cluster.workers
    command = await laptop.start("kairos", "cluster", "move-master", worker.name, "--yes", env=KEY, log="move")
    await until([Agent(laptop)], lambda seen: seen[0]["generation"] == 2, 200, "the pause")
    await command.kill()
    await until([master], lambda seen: "paused" in seen[0]["me"]["message"], 90, "the master is paused")
    assert "kairos cluster adopt" not in str(await findings(master.machine))
    await follow_advice(laptop, "pause", "kairos cluster move-master")
    await until_roles({master: "master", worker: "worker"})

    await cluster.lose(master)
    await follow_advice(laptop, "first master", "kairos restore")
    assert "kept" in await names(worker, "namespaces")
