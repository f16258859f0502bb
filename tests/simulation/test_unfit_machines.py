"""Whole agents elect a machine that can be a master, and say how to go on if the elected one never starts."""

import asyncio

import pytest

from kairos_testing.agents import Network, install_engine, launch, until
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

NO_VPN = {"create": False}
CONTROLLERS = "/sys/fs/cgroup/cgroup.controllers"
NEW_GENERATION = "kairos cluster new-generation"


def engines(seen):
    return [each["me"]["engine"] for each in seen]


async def add(lab, **gigabytes):
    install_engine(lab)
    machines = [await lab.add(name) for name in gigabytes]
    for machine, size in zip(machines, gigabytes.values(), strict=True):
        machine.path("/proc/meminfo").write_text(f"MemTotal: {size << 20} kB\nMemAvailable: {size << 19} kB\n")
    return machines


async def elect_among_unequal_machines(lab):
    machines = await add(lab, broken=64, slow=16, small=4, best=16)
    machines[0].path(CONTROLLERS).write_text("cpuset cpu io pids\n")
    machines[1].set_fsync_time(0.05)
    agents = await launch(machines, Network.new(4), vpn=NO_VPN)
    seen = await until(agents[1:], lambda seen: set(engines(seen)) == {"ready"}, 120, "a cluster")
    assert [each["me"]["role"] for each in seen] == ["worker", "worker", "master"]
    assert not any(each["was_never_ready"] for each in seen)


@pytest.mark.parametrize("seed", [1, 2])
def test_the_largest_machine_with_a_fast_disk_and_no_obstacle_is_elected(seed):
    run(elect_among_unequal_machines, seed=seed)


async def repair_one_by_one(lab):
    machines = await add(lab, one=8, two=8, three=8)
    for machine in machines:
        machine.path(CONTROLLERS).write_text("cpuset cpu io pids\n")
    agents = await launch(machines, Network.new(3, ha_masters=2), vpn=NO_VPN)
    await asyncio.sleep(30)
    for agent in agents:
        status = await agent.status()
        assert not status["cluster_id"]
        assert "no cgroup controller memory" in status["verdict"]["message"]
    for count, machine in enumerate(machines, start=1):
        machine.path(CONTROLLERS).write_text("cpuset cpu io memory pids\n")
        seen = await until(agents[:count], lambda seen: set(engines(seen)) == {"ready"}, 120, "one more master")
        assert all(each["me"]["role"].startswith("master") for each in seen)


def test_a_machine_with_an_obstacle_says_so_and_becomes_a_master_after_its_repair():
    run(repair_one_by_one)


async def lose_the_elected_master(lab, has_key, is_off):
    machines = await add(lab, doomed=16, one=8, two=8)
    network = Network.new(3, operator=has_key)
    [doomed] = await launch(machines[:1], network, vpn=NO_VPN, sections={"k3s": {"args": ["--no-such-flag"]}})
    agents = await launch(machines[1:], network, vpn=NO_VPN)
    await until([doomed], lambda seen: engines(seen) == ["failed"], 120, "the failure")
    if is_off:
        await machines[0].power_off()
    await agents[0].stop()
    await agents[0].start()
    await asyncio.sleep(60)

    verdict = (await agents[0].status())["verdict"]
    assert verdict["commands"] == [NEW_GENERATION], verdict
    assert "pods continue" not in verdict["message"]
    env = {"KAIROS_OPERATOR_KEY": network.operator_key} if has_key else {}
    refused = ["cluster move-master one --yes", "restore --yes"]
    if has_key:  # otherwise a worker may not change a master
        refused += ["role set doomed none --yes", "node remove doomed --yes"]
    for command in refused:
        done = await machines[1].run("kairos", *command.split(), env=env, check=False, timeout=120)
        assert (done.code, NEW_GENERATION in done.stderr, "kairos restore" in done.stderr) == (1, True, False), done

    await machines[1].run(*NEW_GENERATION.split(), "--yes", env=env, timeout=120)
    seen = await until(agents, lambda seen: set(engines(seen)) == {"ready"}, 480, "a new cluster")
    assert not any(each["was_never_ready"] for each in seen)


@pytest.mark.parametrize("has_key", [True, False])
@pytest.mark.parametrize("is_off", [True, False])
def test_all_advice_names_a_new_generation_if_no_master_was_ever_ready(has_key, is_off):
    run(lose_the_elected_master, has_key, is_off)


async def lose_a_working_master(lab):
    machines = await add(lab, master=16, one=8, two=8)
    agents = await launch(machines, Network.new(3), vpn=NO_VPN)
    await until(agents, lambda seen: set(engines(seen)) == {"ready"}, 120, "a cluster")
    await machines[0].power_off()
    await lab.pass_time(2 * 86400, jump=6 * 3600)
    await asyncio.sleep(60)
    status = await agents[1].status()
    assert not status["was_never_ready"]
    assert NEW_GENERATION not in status["verdict"]["commands"]


def test_a_cluster_that_has_run_is_not_called_empty_when_its_masters_entries_expire():
    run(lose_a_working_master)
