"""A machine that has been off for days, so that its ledger entries have expired, counts as one that is just off."""

import asyncio
import json
import re
import shlex

import pytest

from kairos_testing.agents import CONFIG, Agent, Network
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.years import DAY
from tests.virtual_runs import run

pytestmark = pytest.mark.simulation

NOTICED = 90
"""Seconds after which all machines know of a change, and a new one is ready."""

REPLACE_AFTER = 60


class House:
    """Machines that are named node-1, node-2 and so on, and a laptop with the operator key."""

    @classmethod
    async def form(cls, lab, *, masters, workers):
        self = cls()
        self.lab = lab
        self.hosts = {}
        network = Network.new(masters + workers, masters - 1, operator=True)
        ha = {"enable": True, "master_nodes": masters - 1, "replace_after": REPLACE_AFTER}
        self.config = network.cloud_config(vpn={"create": False}, **({"auto": {"ha": ha}} if masters > 1 else {}))
        self.laptop = await lab.add("laptop")
        Agent(self.laptop).configure(self.config)
        self.laptop.path(KEY_FILE).write_text(network.operator_key)
        await self.laptop.start("kairos", "bridge", "--config", CONFIG, env={"KAIROS_OPERATOR_KEY": KEY_FILE})
        for _ in range(masters + workers):
            await self.add()
        await asyncio.sleep(NOTICED)
        return self

    async def add(self):
        host = Host(await self.lab.add(f"node-{len(self.hosts) + 1}"))
        self.hosts[host.name] = host
        await self.install(host)
        return host

    async def install(self, host):
        await FakeK3s().install(host.machine, FakeK3s.first_version)
        await host.install(self.config)

    async def reinstall(self, host):
        await host.boot_blank()
        await self.install(host)
        await asyncio.sleep(NOTICED)

    async def kairos(self, words, *, code=0):
        environment = {"KAIROS_OPERATOR_KEY": KEY_FILE}
        done = await self.laptop.run("kairos", *shlex.split(words), env=environment, check=False, timeout=900)
        assert done.code == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    async def online(self, role):
        rows = json.loads(await self.kairos("role list --json"))
        return [self.hosts[each["name"]] for each in rows if each["alive"] and (each["role"] or "").startswith(role)]

    async def node_names(self):
        [master, *_] = await self.online("master")
        table = (await master.machine.run("k3s", "kubectl", "get", "nodes")).stdout
        return [line.split()[0] for line in table.splitlines()[1:]]

    async def pass_days(self, days, *, has_power=True):
        on = [] if has_power else [host for host in self.hosts.values() if host.is_on]
        for host in on:
            await host.power_off()
        await self.lab.pass_time(days * DAY, jump=days * DAY / 2)
        for host in on:
            await host.power_on()
        await asyncio.sleep(2 * NOTICED)


async def replace_a_master(lab, has_power):
    house = await House.form(lab, masters=3, workers=0)
    lost = (await house.online("master"))[1]
    await lost.power_off()
    await house.pass_days(7, has_power=has_power)

    status = await house.kairos("status")
    assert "kairos role spare NODE" in status
    assert f"kairos node remove {lost.name}" in status
    assert f"kairos node remove {lost.name}" in await house.kairos("cluster grow --masters 3 --yes", code=1)

    new = await house.add()
    await asyncio.sleep(NOTICED)
    await house.kairos(f"role spare {new.name}")
    await asyncio.sleep(REPLACE_AFTER + NOTICED)
    assert new in await house.online("master")
    assert lost.name not in await house.node_names()
    assert "all 3 machines are ready" in await house.kairos("status")


@pytest.mark.parametrize("has_power", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_a_spare_replaces_a_master_that_was_lost_a_week_ago(has_power):
    run(replace_a_master, has_power)


async def replace_a_worker(lab):
    house = await House.form(lab, masters=1, workers=1)
    [lost] = await house.online("worker")
    await lost.destroy()
    await house.pass_days(2)
    assert f"{lost.name} has been offline for over a day" in await house.kairos(f"logs {lost.name}", code=1)

    await house.reinstall(lost)
    advice = re.search(r"kairos (node replace \w{8} --with \w{8})", await house.kairos("status"))
    await house.kairos(f"{advice[1]} --yes")
    assert await house.node_names() == ["node-1", "node-2"]
    assert "all 2 machines are ready" in await house.kairos("status")


def test_a_reinstalled_worker_joins_beside_its_namesake_and_the_advice_replaces_that():
    run(replace_a_worker)


async def restore_on_a_namesake(lab):
    house = await House.form(lab, masters=1, workers=1)
    [lost] = await house.online("master")
    await house.kairos("backup create")
    await asyncio.sleep(NOTICED)
    await lost.destroy()
    await house.pass_days(30, has_power=False)
    assert f"{lost.name} does not answer, so the cluster has no master" in await house.kairos("status")

    await house.reinstall(lost)
    await house.kairos(f"restore --to {lost.name} --yes")
    await asyncio.sleep(NOTICED)
    assert await house.node_names() == ["node-1", "node-2"]


@pytest.mark.thorough
def test_the_only_master_is_known_by_name_after_a_month_without_power_and_its_namesake_gets_its_node():
    run(restore_on_a_namesake)


async def restore_without_the_master(lab, days_before, days_after):
    house = await House.form(lab, masters=1, workers=1)
    [lost] = await house.online("master")
    await lost.destroy()
    await house.pass_days(days_before)
    advice = f"kairos node remove {lost.name}"
    assert advice in await house.kairos("restore --yes")
    await house.pass_days(days_after, has_power=False)
    assert re.search(rf"\n{lost.name} .* removed", await house.kairos("status"))
    assert advice in await house.kairos("doctor")

    await house.kairos(f"node remove {lost.name} --yes")
    await house.pass_days(2)
    assert lost.name not in await house.kairos("status")
    assert advice not in await house.kairos("doctor")


@pytest.mark.parametrize("days", [(3, 2), pytest.param((0.1, 3), marks=pytest.mark.thorough)], ids=str)
def test_a_master_that_a_restore_has_replaced_is_listed_until_it_is_removed(days):
    run(restore_without_the_master, *days)
