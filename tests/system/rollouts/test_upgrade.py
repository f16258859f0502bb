"""`kairos upgrade kubernetes` with real agents and the fake k3s, from a download server on the laptop."""

import asyncio
import hashlib
import json
import re
import sys
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.k3s import install_fake_k3s
from kairos_testing.lab import Lab
from tests.system.doctor.test_doctor_advice import advice, cleared
from tests.system.rollouts.test_rollouts import KEY_FILE, dry_run, kairos

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

OLD, PATCH, MINOR = "v1.33.4+k3s1", "v1.33.5+k3s1", "v1.34.3+k3s1"
MIRROR = "http://127.0.0.1:8099"


def publish(directory: Path, version: str, *, is_broken: bool = False) -> None:
    """Write a release for the mirror. A broken one only prints its version."""
    program = install_fake_k3s(directory / version, version=version)
    if is_broken:
        program.write_text(f'#!/bin/sh\n[ "$1" = --version ] && echo "k3s version {version}"\n')
    digest = hashlib.sha256(program.read_bytes()).hexdigest()
    for name, architecture in (("k3s", "amd64"), ("k3s-arm64", "arm64")):
        program.with_name(name).write_bytes(program.read_bytes())
        program.with_name(f"sha256sum-{architecture}.txt").write_text(f"{digest}  {name}\n")


async def until_running(agents: list[Agent], version: str) -> None:
    """Wait until all machines report the version, and check that their k3s was last started with it."""

    def has_version(seen) -> bool:
        is_ready = all(each["me"]["engine"] == "ready" for each in seen)
        return is_ready and all(each["facts"].get("versions", "").endswith(f"Kubernetes {version}") for each in seen)

    await until(agents, has_version, 180, f"k3s {version}")
    for agent in agents:
        assert starts(agent)[-1] == version


def starts(agent: Agent) -> list[str]:
    [log] = agent.machine.path("/var/log").glob("k3s*.log")
    return re.findall(r"Starting k3s (?:agent )?(\S+)", log.read_text())


async def add_node(lab: Lab, name: str, config: str) -> Agent:
    agent = Agent(await lab.add(name))
    agent.configure(config)
    await agent.start()
    return agent


async def start_cluster(lab: Lab, releases: Path) -> tuple[list[Agent], Agent, str]:
    """Return a master and a worker that download OLD, a laptop, and their cloud-config."""
    publish(releases, OLD)
    network = Network.new(2, operator=True)
    config = network.cloud_config(sections={"k3s": {"install": {"version": OLD, "url": releases.as_uri()}}})
    agents, laptop = [await add_node(lab, f"node-{n}", config) for n in (1, 2)], Agent(await lab.add("laptop"))
    laptop.configure(config)
    laptop.machine.path(KEY_FILE).write_text(network.operator_key)
    await laptop.machine.start("kairos", "bridge", "--config", CONFIG)
    await laptop.machine.start(sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", str(releases), "8099")
    await until_running(agents, OLD)
    async with asyncio.timeout(120):
        while "follows no rollouts" in await dry_run(laptop, agents):  # noqa: ASYNC110
            await asyncio.sleep(1)
    return sorted(agents, key=lambda each: not each.machine.path("/var/log/k3s.log").exists()), laptop, config


async def upgrade(laptop: Agent, version: str, code: int = 0) -> str:
    return await kairos(laptop, "upgrade", "kubernetes", version, "--from", MIRROR, "--yes", code=code)


async def test_a_kubernetes_upgrade_overrides_the_configured_version_even_on_new_machines(forks, tmp_path) -> None:
    for version in (PATCH, MINOR):
        publish(tmp_path, version)
    async with Lab(forks=forks, containers=True) as lab:  # each machine needs its own /usr/local/bin
        agents, laptop, config = await start_cluster(lab, tmp_path)
        master = agents[0]
        assert "must not skip a minor version" in await upgrade(laptop, "1.35.0", code=1)
        await upgrade(laptop, "1.33.5")
        await until_running(agents, PATCH)
        await kairos(laptop, "rollout", "undo", "--yes")
        await until_running(agents, OLD)
        assert "cordon node-" not in master.process.last_lines(1000)

        await upgrade(laptop, MINOR)
        await until_running(agents, MINOR)
        assert all(f"cordon {agent.name}" in master.process.last_lines(1000) for agent in agents)
        assert (
            "SchedulingDisabled"
            not in (await master.machine.run("/usr/local/bin/k3s", "kubectl", "get", "nodes")).stdout
        )
        plan = await kairos(laptop, "rollout", "undo", "--dry-run")
        assert f"All machines return from Kubernetes {MINOR} to {OLD}" in plan
        for agent in agents:
            await agent.stop()
            await agent.start()
        late = await add_node(lab, "node-3", config)
        await until_running([*agents, late], MINOR)
        assert set(starts(late)) == {MINOR}

        await kairos(laptop, "role", "set", late.name, "none")
        await until([late], lambda seen: "takes no role" in seen[0]["me"]["message"], 120, "no Kubernetes")
        assert "The rollout is complete" in await upgrade(laptop, MINOR)


@pytest.mark.thorough
@pytest.mark.remedy("kairos upgrade")
async def test_the_suggested_command_downgrades_a_machine_that_joined_after_a_rollback(forks, tmp_path):
    publish(tmp_path, PATCH)
    async with Lab(forks=forks, containers=True) as lab:
        agents, laptop, config = await start_cluster(lab, tmp_path)
        await upgrade(laptop, PATCH)
        await kairos(laptop, "rollout", "undo", "--yes")
        late = await add_node(lab, "node-3", config.replace(OLD, PATCH))
        await advice(laptop.machine, "definition", f"kairos upgrade kubernetes {OLD}")
        assert set(starts(late)) == {PATCH}
        await upgrade(laptop, OLD)
        await until_running([*agents, late], OLD)
        await cleared(laptop.machine, "definition")


@pytest.mark.thorough
async def test_a_broken_upgrade_is_rolled_back_automatically_only_for_a_patch_version(forks, tmp_path):
    for version in (PATCH, MINOR):
        publish(tmp_path, version, is_broken=True)
    async with Lab(forks=forks, containers=True) as lab:
        agents, laptop, _ = await start_cluster(lab, tmp_path)
        master, worker = agents
        output = await upgrade(laptop, PATCH, code=1)
        assert f"the rollout has halted: {master.name}: Kubernetes has failed" in output
        assert "The machine has gone back" in output
        await until_running(agents, OLD)

        assert "lose later changes: kairos rollout undo" in await upgrade(laptop, MINOR, code=1)
        assert MINOR in (await master.machine.run("/usr/local/bin/k3s", "--version")).stdout
        assert set(starts(worker)) == {OLD}

        await kairos(laptop, "rollout", "undo", "--yes")
        await until_running(agents, OLD)


@pytest.mark.thorough
async def test_one_command_undoes_a_minor_upgrade_also_for_machines_that_join_later(forks, tmp_path):
    publish(tmp_path, MINOR)
    async with Lab(forks=forks, containers=True) as lab:
        agents, laptop, config = await start_cluster(lab, tmp_path)
        await upgrade(laptop, MINOR)
        await kairos(laptop, "rollout", "undo", "--yes")
        late = await add_node(lab, "node-3", config)
        await until_running([*agents, late], OLD)
        assert set(starts(late)) == {OLD}


@pytest.mark.thorough
@pytest.mark.remedy("kairos upgrade")
async def test_a_version_from_another_tool_survives_a_reboot_but_not_a_restore(forks, tmp_path):
    publish(tmp_path, MINOR)
    async with Lab(forks=forks, containers=True) as lab:
        agents, laptop, _ = await start_cluster(lab, tmp_path)
        backup = json.loads(await kairos(laptop, "backup", "create", "--json"))["id"]
        for agent in agents:
            await agent.machine.run("cp", str(tmp_path / MINOR / "k3s"), "/usr/local/bin/k3s")
            await agent.machine.power_off()
            await agent.machine.power_on()
            await agent.start()
        await until_running(agents, MINOR)
        await advice(laptop.machine, "versions", f"kairos upgrade kubernetes {MINOR}")
        assert f"Kubernetes: the newer {MINOR} is kept on node-" in await kairos(laptop, "status")
        await upgrade(laptop, MINOR)
        await cleared(laptop.machine, "versions")

        await kairos(laptop, "restore", backup, "--from", MIRROR, "--yes")
        await until_running(agents, OLD)
