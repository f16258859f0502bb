"""Clusters whose Kubernetes starts slowly, as on a Raspberry Pi. Slow is not failed, but a failure is still quick."""

import asyncio
import json
import os
import signal
import time
from functools import partial

import pytest

from kairos_core.model import READY_TIMEOUT
from kairos_testing.agents import CONFIG, Agent, Network, until
from kairos_testing.k3s import set_start_time
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.webhook import Webhook

pytestmark = pytest.mark.simulation

KEY = {"KAIROS_OPERATOR_KEY": "/etc/kairos/operator.key"}
OLD = "v1.34.1+k3s1"
NEW = "v1.34.2+k3s1"
CHANGE = "k3s: {args: [--disable=traefik]}\nk3s-agent: {args: [--node-label=slow=yes]}\n"

QUICK = 180
"""Seconds in which a machine must give up a change that has broken it."""


class Cluster:
    """Machines that form a cluster quickly, and then need `start_time` seconds for each start of k3s."""

    @classmethod
    async def form(cls, lab, start_time, *, masters=1, workers=0):
        self = cls()
        self.lab = lab
        network = Network.new(masters + workers, masters - 1, operator=True)
        self.nodes = [Agent(await lab.add(f"pi-{number + 1}")) for number in range(masters + workers)]
        self.laptop = Agent(await lab.add("laptop"))
        for agent in (self.laptop, *self.nodes):
            agent.configure(network.cloud_config(vpn={"create": False}))
        self.laptop.machine.path(KEY["KAIROS_OPERATOR_KEY"]).write_text(network.operator_key)
        for node in self.nodes:
            await FakeK3s().install(node.machine, OLD)
            await node.start()
        await self.laptop.machine.start("kairos", "bridge", "--config", CONFIG, env=KEY)
        await self.until_ready()
        await asyncio.sleep(30)
        for node in self.nodes:
            set_start_time(node.machine, start_time)
        return self

    async def until_ready(self):
        await until(self.nodes, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 1500, "a cluster")

    async def kairos(self, *words, code=0):
        done = await self.laptop.machine.run("kairos", *words, env=KEY, check=False, timeout=7200)
        assert done.code == code, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr

    async def apply(self, text=CHANGE, *options, code=0):
        self.laptop.machine.path("/etc/change.yaml").write_text(text)
        return await self.kairos("apply", "/etc/change.yaml", "--yes", *options, code=code)

    async def upgrade(self, code=0):
        FakeK3s().release(NEW, self.laptop.machine.path("/root/release"))
        return await self.kairos("upgrade", "kubernetes", NEW, "--from", "/root/release", "--yes", code=code)

    def versions(self):
        return {FakeK3s().starts(node.machine)[-1].version for node in self.nodes}

    async def add_phone(self):
        """Add a destination for notifications, and return a function that lists its messages from now on."""
        webhook = await Webhook.start(await self.lab.add("phone"))
        await self.kairos("notify", "add", f"{webhook.url}/hook", "--format", "json")
        await asyncio.sleep(60)
        before = len(webhook.messages())
        return lambda: [each["text"] for each in webhook.messages()[before:]]

    async def begin_trial(self):
        """Apply a change, and return the first machine that tries it."""
        await self.apply(CHANGE, "--no-wait")
        while not (trying := [node for node in self.nodes if is_trying(node)]):  # noqa: ASYNC110
            await asyncio.sleep(1)
        return trying[0]


def is_trying(node):
    return node.machine.path("/var/lib/kairos/trial/pending").exists()


async def seconds_until_given_up(node):
    began = time.monotonic()
    while is_trying(node):  # noqa: ASYNC110
        await asyncio.sleep(1)
    assert not node.machine.path("/var/lib/kairos/trial/confirmed").exists()
    return time.monotonic() - began


async def kill_k3s(node):
    pid = int(node.machine.path("/var/log/starts").read_text().splitlines()[-1].split()[0])
    await node.machine.call(partial(os.kill, pid, signal.SIGKILL))


async def change_everything(lab, start_time, masters, workers):
    cluster = await Cluster.form(lab, start_time, masters=masters, workers=workers)
    messages = await cluster.add_phone()
    began = time.monotonic()
    assert "waiting at most 10 min for Kubernetes" in await cluster.apply()
    assert time.monotonic() - began > start_time * (masters + workers)
    await cluster.kairos("restart", "--engine", cluster.nodes[0].name, "--yes")
    await cluster.upgrade()
    assert cluster.versions() == {NEW}
    await cluster.kairos("rollout", "undo", "kubernetes", "--yes")
    assert cluster.versions() == {OLD}
    assert messages() == []


async def restore(lab, start_time, masters, workers):
    cluster = await Cluster.form(lab, start_time, masters=masters, workers=workers)
    messages = await cluster.add_phone()
    backup = json.loads(await cluster.kairos("backup", "list", "--json"))[0]["id"]
    assert "The cluster is restored" in await cluster.kairos("restore", backup, "--yes")
    await cluster.until_ready()
    assert messages() == []


@pytest.mark.thorough
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("start_time", "masters", "workers"), [(330, 1, 0), (150, 3, 0)])
@pytest.mark.parametrize("scenario", [change_everything, restore])
def test_changes_and_a_restore_succeed_without_an_alarm(runner, scenario, start_time, masters, workers):
    runner.run(scenario, start_time, masters, workers)


async def restart_outside_a_rollout(lab):
    cluster = await Cluster.form(lab, 330)
    messages = await cluster.add_phone()
    [node] = cluster.nodes

    async def cut_power():
        await node.machine.power_off()
        await node.machine.power_on()
        await node.start()

    for restart in (partial(node.machine.run, "kairos", "engine", "restart"), cut_power):
        await restart()
        await asyncio.sleep(300)
        assert (await node.status())["me"]["engine"] == "starting"
        await cluster.until_ready()
    assert messages() == []


@pytest.mark.thorough
def test_a_slow_start_outside_a_rollout_is_no_failure(runner):
    runner.run(restart_outside_a_rollout)


async def never_become_ready(lab):
    cluster = await Cluster.form(lab, 10 * READY_TIMEOUT)
    node = await cluster.begin_trial()
    await asyncio.sleep(60)
    set_start_time(node.machine, 330)  # for the way back
    assert READY_TIMEOUT <= 60 + await seconds_until_given_up(node) < READY_TIMEOUT + 30
    output = await cluster.kairos("rollout", "status", "--watch", code=1)
    assert "not ready after 600 s" in output
    assert "kairos engine logs" in output
    assert "The machine has gone back" in output


@pytest.mark.thorough
def test_a_change_with_which_kubernetes_hangs_goes_back_after_the_limit(runner):
    runner.run(never_become_ready)


async def apply_a_bad_flag(lab):
    cluster = await Cluster.form(lab, 330)
    [node] = cluster.nodes
    await cluster.apply("k3s: {args: [--no-such-flag]}\n", "--no-wait")
    await asyncio.sleep(90)
    assert not is_trying(node)
    assert (await node.status())["me"]["engine"] == "starting"  # although its log still shows the exits
    assert "The machine has gone back" in await cluster.kairos("rollout", "status", "--watch", code=1)


def test_a_bad_flag_is_given_up_quickly_and_the_way_back_may_be_slow(runner):
    runner.run(apply_a_bad_flag)


async def crash_while_starting(lab):
    cluster = await Cluster.form(lab, 330)
    node = await cluster.begin_trial()
    given_up = asyncio.create_task(seconds_until_given_up(node))
    while not (await asyncio.wait([given_up], timeout=70))[0]:  # too rarely for the engine to see a crash loop
        await kill_k3s(node)
    assert given_up.result() < QUICK


def test_a_kubernetes_that_keeps_exiting_during_its_start_is_given_up_quickly(runner):
    runner.run(crash_while_starting)


async def lose_the_peers(lab):
    cluster = await Cluster.form(lab, 330, workers=1)
    node = await cluster.begin_trial()
    await asyncio.sleep(200)
    assert is_trying(node)
    await node.machine.link.down()
    assert await seconds_until_given_up(node) < 90


def test_a_machine_that_loses_its_peers_during_a_slow_start_goes_back_quickly(runner):
    runner.run(lose_the_peers)
