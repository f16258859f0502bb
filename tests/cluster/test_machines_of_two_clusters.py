"""Commands find the machines of their own cluster, and spare another cluster with the same token. In virtual time."""

import asyncio

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, install_engine, until
from kairos_testing.virtual.programs import RESTIC
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

FILES = "/etc/kairos/user/kairos"
ENVIRONMENT = {"XDG_CONFIG_HOME": "/etc/kairos/user", "KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}


async def kairos(agent, line, code=0, **variables):
    done = await agent.machine.run("kairos", *line.split(), env=ENVIRONMENT | variables, check=False, timeout=300)
    assert done.code == code, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr


async def start(lab, name, config):
    agent = Agent(await lab.add(name))
    agent.configure(config)
    await agent.start()
    await until([agent], lambda seen: seen[0]["me"]["engine"] == "ready", 300, name)
    return agent


async def check_names(laptop, worker):
    me = (await worker.status())["me"]
    plans = ("restart --dry-run", "node remove --dry-run", "revoke --dry-run")
    for text in (me["peer"][-8:], me["address"], "Stage-2.kairos"):
        for command in ("status", "ping --count=1", *plans):
            assert "stage-2" in await kairos(laptop, f"{command} {text}")
        assert "stage-2" in await kairos(laptop, f"cluster move-master {text}", 1)  # it is not confirmed
        assert "is not offline" in await kairos(laptop, f"node replace {text}", 1)


async def check_is_spared(laptop, peer):
    for text in ("prod-1", peer[-8:], peer):
        for command in ("revoke {} --yes", "node remove {} --yes --force", "role set {} none"):
            assert "with the network id 'prod'" in await kairos(laptop, command.format(text), 1)
        for command in ("node replace {} --with stage-2 --yes", "restart {} --yes", "cluster move-master {} --yes"):
            assert "no machine is named" in await kairos(laptop, command.format(text), 1)
    assert f"kairos revoke {peer} --force" in await kairos(laptop, "revoke prod-1 --yes --force", 1)
    assert "may be a master of the cluster 'prod'" in await kairos(laptop, f"revoke {peer} --force --dry-run")


async def check_local_commands(worker, configs):
    worker.machine.path(FILES).mkdir(parents=True)
    for name, config in configs.items():
        worker.machine.path(f"{FILES}/{name}.yaml").write_text(config)
    disruptive = ("engine stop", "engine restart", "engine use-os-version", "uninstall --purge --yes")
    for command in (*disruptive, "engine status"):
        assert "omit --cluster" in await kairos(worker, f"--cluster prod {command}", 1)
    for command in disruptive:
        assert "unset KAIROS_CLUSTER" in await kairos(worker, command, 1, KAIROS_CLUSTER="prod")
    assert "running" in await kairos(worker, "engine status", KAIROS_CLUSTER="prod")
    assert "restarted" in await kairos(worker, "--cluster stage engine restart")
    await worker.stop()
    await kairos(worker, "--cluster prod engine stop", 1)
    assert "stopped" in await kairos(worker, "engine stop", KAIROS_CLUSTER="stage")


async def check_other_ids_are_named(lab, config):
    laptop = Agent(await lab.add("stranger"))
    laptop.configure(config)
    bridge = await laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=ENVIRONMENT)
    await asyncio.sleep(30)
    failing = ("get-kubeconfig", "ping stage-1", "logs stage-1", "backup create", "status stage-1")
    for command, code in {"status": 0, "role list": 0, **dict.fromkeys(failing, 1)}.items():
        said = await kairos(laptop, command, code)
        assert said.count("machines with this token have 'stage', 'prod'") == 1, said
        assert "--network-id ID" in said
    await bridge.kill()
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG, "--network-id", "prod", env=ENVIRONMENT)
    await asyncio.sleep(30)
    assert "network id" not in await kairos(laptop, "role list")
    assert "the only machine is ready" in await kairos(laptop, "status")
    await laptop.machine.power_off()


async def two_clusters(lab):
    install_engine(lab)
    network = Network.new(1, 0, operator=True)
    configs = {name: network.cloud_config(network_id=name, volumes={"restic": RESTIC}) for name in ("prod", "stage")}
    prod = await start(lab, "prod-1", configs["prod"])
    await start(lab, "stage-1", configs["stage"])
    worker = await start(lab, "stage-2", configs["stage"])
    laptop = Agent(await lab.add("laptop"))
    laptop.configure(configs["stage"])
    laptop.machine.path(ENVIRONMENT["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=ENVIRONMENT)
    await asyncio.sleep(30)
    peer = (await prod.status())["me"]["peer"]

    await check_other_ids_are_named(lab, network.cloud_config())
    await check_names(laptop, worker)
    await check_is_spared(laptop, peer)
    await kairos(laptop, f"role spare {peer}")
    await asyncio.sleep(15)
    assert (await prod.status())["me"]["state"] == "ready"

    await prod.machine.power_off()
    while peer in await kairos(laptop, "ledger get peers --json"):  # until its entry expires
        await lab.skip(4 * 3600)
        await asyncio.sleep(20)
    await asyncio.sleep(30)
    await check_is_spared(laptop, peer)
    await check_local_commands(worker, configs)


def test_commands_agree_on_names_and_spare_the_other_cluster():
    run(two_clusters, seed=1)
