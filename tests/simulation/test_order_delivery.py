"""A command plans on the cluster's present state, and succeeds only when a machine has saved its order."""

import asyncio
import json
import re
import time

import pytest

from kairos_app.control.machine_contact import HEAD_START, LONGEST_WAIT
from kairos_core.trust.signed_orders import decode_order
from kairos_testing.agents import Agent, until
from kairos_testing.fleets import LabFleet
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

STATE = "/var/lib/kairos"

NOTICED = 30
"""Seconds after which all machines know of a change."""

ADD_ONE = """
import sys, time
from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
client = ApiClient(None)
count = Signer.signed_values(client, "counter/").get("count", 0)
signer = Signer.require(client, "count")
time.sleep(int(sys.argv[1]))
signer.set_value("counter/count", count + 1)
print(count + 1)
"""
"""A plugin's command that reads a value, and then changes it."""

WITHDRAW = """
from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
Signer.require(ApiClient(None), "count").set_value("counter/count", None)
"""


async def form(lab, count):
    fleet = await LabFleet.create(lab)
    for number in range(count):
        await (await fleet.add(f"node-{number + 1}")).start()
    await fleet.wait_until_ready()
    return fleet


async def add_one(fleet, pause=0):
    return await fleet.laptop.machine.run("python", "-c", ADD_ONE, str(pause), env=fleet.environment, check=False)


def on_disk(node: Agent):
    """Return the kinds of the orders in a machine's file."""
    files = node.machine.path(STATE).glob("orders-" + "?" * 8)
    return {decode_order(bytes.fromhex(line)).kind for file in files for line in file.read_text().split()}


async def without_contact(lab):
    fleet = await form(lab, 2)
    link = fleet.laptop.machine.link
    for away in (0, NOTICED):  # before and after the bridge has noticed
        await link.down()
        await asyncio.sleep(away)
        assert "no machine of the cluster answers" in await fleet.kairos("role", "spare", "node-2", code=1)
        await link.up()
        await asyncio.sleep(NOTICED)
    await link.down()
    assert "is revoked" not in await fleet.kairos("revoke", "node-2", "--yes", code=1)
    assert "will be banned" in await fleet.kairos("revoke", "node-2", "--dry-run")
    await link.up()
    await asyncio.sleep(NOTICED)
    assert json.loads(await fleet.kairos("operator", "orders", "--json")) == []
    assert [on_disk(node) for node in fleet.nodes] == [set(), set()]


def test_an_order_without_contact_fails_and_never_takes_effect():
    run(without_contact)


async def contact_ends_after_the_plan(lab):
    fleet = await form(lab, 1)
    command = asyncio.create_task(add_one(fleet, pause=5))
    await asyncio.sleep(4)
    await fleet.laptop.machine.link.down()
    assert "the order was not given" in (await command).stderr
    await fleet.laptop.machine.link.up()
    await asyncio.sleep(NOTICED)
    assert (await add_one(fleet)).stdout == "1\n"


def test_a_bridge_keeps_no_order_that_it_could_not_hand_over():
    run(contact_ends_after_the_plan)


async def add_colleague(lab, alice):
    bob = LabFleet(lab, Agent(await lab.add("bob")), alice.network)
    bob.laptop.configure(alice.network.cloud_config())
    bob.laptop.machine.path(bob.environment["KAIROS_OPERATOR_KEY"]).write_text(alice.network.operator_key)
    await bob.laptop.machine.start("kairos", "bridge", "--config", "/etc/kairos/kairos.yaml", env=bob.environment)
    await asyncio.sleep(NOTICED)
    return bob


async def laptop_returns(lab):
    alice = await form(lab, 2)
    bob = await add_colleague(lab, alice)
    await alice.laptop.machine.link.down()
    assert (await add_one(bob)).stdout == "1\n"
    await bob.laptop.machine.power_off()
    await asyncio.sleep(10 * NOTICED)
    await alice.laptop.machine.link.up()
    assert (await add_one(alice)).stdout == "2\n"
    assert "offline" not in await alice.kairos("node", "remove", "node-2", "--dry-run")


def test_a_laptop_that_was_away_plans_on_what_a_colleague_has_changed():
    run(laptop_returns)


async def laptop_wakes_up(lab):
    fleet = await form(lab, 2)
    await fleet.laptop.machine.suspend()
    await fleet.nodes[1].machine.power_off()
    await asyncio.sleep(NOTICED)
    await fleet.laptop.machine.resume()
    assert "node-2 does not answer" in await fleet.kairos("status")
    assert "is offline" in await fleet.kairos("node", "remove", "node-2", "--dry-run")


def test_a_laptop_that_has_slept_knows_which_machines_were_lost_meanwhile():
    run(laptop_wakes_up)


async def master_moves_during_sleep(lab):
    alice = await form(lab, 2)
    bob = await add_colleague(lab, alice)
    await alice.laptop.machine.suspend()
    machines = json.loads(await bob.kairos("status", "--json"))["machines"]
    [worker] = [each["name"] for each in machines if each["role"] == "worker"]
    await bob.kairos("cluster", "move-master", worker, "--yes")
    await asyncio.sleep(NOTICED)
    await alice.laptop.machine.resume()
    await alice.kairos("volume", "list")  # only a master answers


def test_a_laptop_that_has_slept_asks_the_new_master():
    run(master_moves_during_sleep)


async def slow_disk(lab):
    fleet = await form(lab, 1)
    [node] = fleet.nodes
    node.machine.set_fsync_time(3)
    assert "Waiting for a machine to save" in await fleet.kairos("role", "spare", "node-1")
    await node.machine.power_off()
    node.machine.set_fsync_time(0)
    await node.machine.power_on()
    assert on_disk(node) == {"lead"}
    await node.start()
    await fleet.wait_until_ready()
    node.machine.set_fsync_time(2 * LONGEST_WAIT)
    error = (await add_one(fleet)).stderr
    assert "node-1 has not answered. The order may still take effect" in error, error


def test_a_command_waits_for_a_slow_disk():
    run(slow_disk)


async def full_disks(lab):
    fleet = await form(lab, 2)
    master, worker = fleet.nodes
    await master.machine.file_system(STATE).fill()
    await fleet.kairos("role", "spare", "node-2")
    assert (on_disk(master), on_disk(worker)) == (set(), {"lead"})
    await worker.machine.file_system(STATE).fill()
    assert "is in effect, but a restart may undo it" in await fleet.kairos("role", "spare", "node-1", code=1)
    await master.machine.file_system(STATE).free()
    await fleet.kairos("role", "spare", "node-1")
    assert on_disk(master) == {"lead"}


def test_another_machine_saves_the_order_if_a_disk_is_full():
    run(full_disks)


async def only_the_stolen_machine_answers(lab):
    fleet = await form(lab, 2)
    master, stolen = fleet.nodes
    await master.machine.link.down()
    assert "the order was not given" in await fleet.kairos("revoke", "node-2", "--yes", code=1)
    assert "revoke" not in on_disk(stolen)
    await master.machine.link.up()
    await asyncio.sleep(NOTICED)
    await fleet.kairos("revoke", "node-2", "--yes", "--no-wait")
    await fleet.laptop.machine.power_off()
    assert {"revoke", "seal", "era"} <= on_disk(master)
    await until([master], lambda seen: len(seen[0]["machines"]) < 3, NOTICED, "the master has banned it")


def test_the_machine_that_is_revoked_cannot_confirm_its_revocation():
    run(only_the_stolen_machine_answers)


async def speed(lab):
    fleet = await form(lab, 2)
    await fleet.nodes[1].machine.power_off()
    began = time.monotonic()
    await fleet.kairos("role", "spare", "node-1")
    took = time.monotonic() - began
    assert took < HEAD_START, took


def test_a_command_waits_for_no_other_machine_if_a_master_answers():
    run(speed)


async def history(lab):
    fleet = await form(lab, 2)
    fleet.environment["LOGNAME"] = "alice"
    await fleet.kairos("role", "set", "node-2", "worker")
    await add_one(fleet)
    fleet.environment["LOGNAME"] = "bob\nE forged"
    await fleet.laptop.machine.run("python", "-c", WITHDRAW, env=fleet.environment)
    await fleet.kairos("rotate", "--yes")
    rows = json.loads(await fleet.kairos("operator", "orders", "--json"))
    authors = {row["kind"]: row["author"] for row in rows if row["kind"] != "seal"}
    assert authors == {"role": "alice@laptop"} | dict.fromkeys(("value", "era"), "bob\nE forged@laptop"), authors
    assert "bob\\nE forged@laptop" in await fleet.kairos("operator", "orders")
    await asyncio.sleep(NOTICED)
    for node in fleet.nodes:
        lines = re.findall(r"new order: (\w+) .*?(\(\w+\))?, by (.*) at \d{4}-", node.process.last_lines(1000))
        bob = "'bob\\nE forged@laptop'"
        assert lines == [
            ("role", "(worker)", "'alice@laptop'"),
            ("value", "", "'alice@laptop'"),
            ("value", "(withdrawn)", bob),
            ("era", "", bob),
        ], lines
    worker = fleet.nodes[1]
    assert "new order: role node-2 (worker)" in worker.process.last_lines(1000)
    await worker.stop()
    await worker.start()
    await asyncio.sleep(NOTICED)
    assert worker.process.last_lines(1000).count("new order: role") <= 1, "a restart repeats no line"


def test_each_machine_logs_who_has_given_an_order():
    run(history)
