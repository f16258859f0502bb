"""The changes in "Before you upgrade" that need a cluster: what each stops, and the nearest script that was right."""

import asyncio
import json
import re
import signal

import pytest

from kairos_testing.agents import CONFIG, until
from kairos_testing.fleets import KEY_FILE, LabFleet
from tests.testing.virtual.test_giving_up_masters import form as form_with_masters
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.thorough]

NOTICED = 30
"""Seconds after which all machines know of a change."""


async def form(lab, count):
    fleet = await LabFleet.create(lab)
    for number in range(count):
        await (await fleet.add(f"node-{number + 1}")).start()
    await fleet.wait_until_ready()
    await asyncio.sleep(NOTICED)
    return fleet


async def purge(node, *options):
    done = await node.machine.run("kairos", "uninstall", "--purge", *options, check=False, timeout=300)
    return done.code, done.stdout + done.stderr


async def purge_the_master_first(lab):
    master, _ = (await form(lab, 2)).nodes
    code, said = await purge(master, "--yes")
    assert (code, "add --force" in said) == (1, True), said
    assert master.machine.path("/var/lib/rancher/k3s/server/db").exists()


def test_a_purge_does_not_erase_the_master_of_a_running_worker():
    run(purge_the_master_first)


async def purge_the_workers_first(lab):
    master, *workers = (await form(lab, 3)).nodes
    for node in workers:
        await node.stop(signal.SIGTERM)  # a purge stops only an agent that is a service
        code, said = await purge(node, "--yes")
        assert code == 0, said
    _, said = await purge(master)
    assert "Remove it?" in said, said  # it has passed the checks, which need the agent


def test_a_script_takes_a_cluster_down_without_force_if_it_begins_with_the_workers():
    run(purge_the_workers_first)


async def stop_all_and_purge_each(lab, masters, step):
    _, *nodes = await form_with_masters(lab, 3, masters, has_key=False)
    for node in nodes:
        await node.stop(signal.SIGTERM)
    for node in nodes[::step]:
        code, said = await purge(node, "--yes")
        assert (code, "removed Kubernetes and its data" in said) == (0, True), said


@pytest.mark.parametrize(("masters", "step"), [(1, 1), (1, -1), (3, 1)])
def test_a_script_stops_all_agents_and_then_purges_the_machines_in_any_order(masters, step):
    run(stop_all_and_purge_each, masters, step)


async def purge_the_master_of_another_site(lab):
    fleet = await LabFleet.create(lab)
    for name in ("home", "away"):
        await (await fleet.add(name, site=name)).start()
    await fleet.wait_until_ready()
    await asyncio.sleep(NOTICED)
    for node in fleet.nodes:
        await node.stop(signal.SIGTERM)
    code, said = await purge(fleet.nodes[0], "--yes")
    assert (code, "add --force" in said) == (1, True), said


def test_a_refusal_at_a_private_address_says_nothing_about_a_worker_at_another_site():
    run(purge_the_master_of_another_site)


async def revoke_a_scrapped_master(lab):
    fleet = await form(lab, 2)
    await fleet.kairos("backup", "create")
    await fleet.nodes.pop(0).machine.power_off()
    await asyncio.sleep(NOTICED)
    await fleet.kairos("restore", "--yes")
    await fleet.kairos("revoke", "node-1", "--force", "--yes")
    await asyncio.sleep(3 * NOTICED)
    await fleet.kairos("backup", "create")
    assert not [each for each in json.loads(await fleet.kairos("doctor", "--json")) if each["verdict"] == "fail"]


def test_the_doctor_passes_after_a_scrapped_master_was_revoked():
    """tests/simulation/test_stolen_keys.py checks that it still names the keys of a revoked master."""
    run(revoke_a_scrapped_master)


async def restart_with(fleet, node, key):
    await node.stop(signal.SIGTERM)
    node.configure(fleet.network.cloud_config(role="master" if node is fleet.nodes[0] else "worker", operator=key))
    await node.start()


async def replace_a_lost_key(lab):
    """Follow the manual of 0.6.0 while the worker is off. The master's own command stands for `--api`."""
    fleet = await form(lab, 2)
    master, worker = fleet.nodes
    await fleet.apply("p2p: {images: {quota_mb: 4321}}", "--role", "master")
    await worker.machine.power_off()
    fleet.laptop.machine.path(KEY_FILE).unlink()
    key = re.search(r"operator: (\w+)", await fleet.kairos("operator", "create"))[1]
    await restart_with(fleet, master, key)
    await fleet.laptop.stop(signal.SIGTERM)
    fleet.laptop.configure(fleet.network.cloud_config(operator=key))
    await fleet.laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=fleet.environment)
    await asyncio.sleep(NOTICED)
    master.machine.path(KEY_FILE).write_text(fleet.laptop.machine.path(KEY_FILE).read_text())
    await master.machine.run("kairos", "operator", "adopt", "--yes", env=fleet.environment, timeout=900)

    await worker.machine.power_on()
    worker.configure(fleet.network.cloud_config(role="worker", operator=key))
    await worker.start()
    await fleet.wait_until_ready()
    await fleet.kairos("role", "spare", "node-2")
    return fleet, key


async def lose_the_key(lab):
    await replace_a_lost_key(lab)


def test_the_steps_for_a_lost_key_still_work_and_a_machine_that_was_off_catches_up():
    run(lose_the_key)


async def join_with_the_former_token(lab):
    fleet, key = await replace_a_lost_key(lab)
    late = await fleet.add("node-3", operator=key)
    await late.start()
    await until([late], lambda seen: seen[0]["verdict"]["code"] == "pending-approval", 300, "it waits")
    await asyncio.sleep(NOTICED)
    await fleet.kairos("admit", "node-3", "--yes")
    await fleet.wait_until_ready()


def test_the_token_of_a_lost_laptop_adds_no_machine_until_it_is_admitted():
    run(join_with_the_former_token)
