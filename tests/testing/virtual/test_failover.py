"""The plugin `failover` in whole clusters. The fake k3s has no controllers, so a replaced pod is one that is gone."""

import asyncio
import json
import signal
import time

import pytest

from kairos_testing.agents import Agent, Network, install_engine, until
from kairos_testing.k3s.kubeconfig import Administrator
from kairos_testing.lifecycle import Move, membership
from kairos_testing.lifecycle.checking import check
from kairos_testing.lifecycle.runner import play_in, play_move
from kairos_testing.lifecycle.stateless_pods import stored_pods
from kairos_testing.lifecycle.virtual import new_world

pytestmark = pytest.mark.simulation

PODS = "/api/v1/namespaces/default/pods"

LONG = 40
"""Seconds after which a master would have declared a node lost."""


class Cluster:
    """`agents[0]` is a master. Each node has a replaceable pod with the node's name."""

    def __init__(self, lab, masters=1):
        self.lab = lab
        self.network = Network.new(masters, masters - 1)
        self.agents = []

    async def form(self, sites):
        install_engine(self.lab)
        for number, site in enumerate(sites):
            agent = Agent(await self.lab.add(f"node-{number + 1}"))
            self.agents.append(agent)
            self.configure(agent, site=site)
            await agent.start()
        await self.wait_until_ready()
        await asyncio.sleep(15)  # the masters record which machine each Node is
        self.owner = await self.create("ReplicaSet", "web", {})
        for agent in self.agents:
            await self.add_pod(agent.name, agent)
        await asyncio.sleep(1)  # the fake acknowledges a write before the other masters have it
        return self.agents

    def configure(self, agent, **p2p):
        roles = {} if self.network.ha_masters else {"role": "master" if agent is self.agents[0] else "worker"}
        agent.configure(self.network.cloud_config(vpn={"create": False}, **roles, **p2p))

    async def wait_until_ready(self):
        await until(self.agents, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 120, "a cluster")

    async def ask(self, method, path, body=None, via=None):
        machine = (via or self.agents[0]).machine
        administrator = Administrator.read(machine.path("/etc/rancher/k3s/k3s.yaml"))
        status, text = await machine.call(lambda: administrator.ask(method, path, body))
        assert status == 200, text
        return json.loads(text)

    async def create(self, kind, name, spec, owner=None):
        """Return a reference to the new object, for the objects that it controls."""
        path = PODS if kind == "Pod" else f"/apis/apps/v1/namespaces/default/{kind.lower()}s"
        metadata = {"name": name, "ownerReferences": [owner] if owner else []}
        created = await self.ask("POST", path, {"kind": kind, "metadata": metadata, "spec": spec})
        uid = created["metadata"]["uid"]
        return {"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": uid, "controller": True}

    async def add_pod(self, name, agent, owner=None, **spec):
        await self.create("Pod", name, {"nodeName": agent.name, **spec}, owner or self.owner)

    async def pods(self, via=None):
        return {each["metadata"]["name"] for each in (await self.ask("GET", PODS, via=via))["items"]}

    async def taints(self):
        nodes = (await self.ask("GET", "/api/v1/nodes"))["items"]
        return [(each["metadata"]["name"], it["key"]) for each in nodes for it in each["spec"].get("taints", ())]

    async def events(self):
        events = (await self.ask("GET", "/api/v1/events"))["items"]
        return sorted((each["reason"], each["involvedObject"]["name"]) for each in events)

    async def seconds_until_replaced(self, agent, via=None):
        began = time.monotonic()
        while agent.name in await self.pods(via):
            assert time.monotonic() < began + 120, f"the pod of {agent.name} stays"
            await asyncio.sleep(1)
        return time.monotonic() - began

    async def require_untouched(self, after):
        assert await self.pods() == {each.name for each in self.agents}, after
        assert await self.events() == [], after

    async def boot(self, agent):
        await agent.machine.power_on()
        await agent.start()

    async def restart_agent(self, agent, **p2p):
        await agent.stop(signal.SIGTERM)
        self.configure(agent, **p2p)
        await agent.start()


async def lose_a_worker(lab):
    cluster = Cluster(lab)
    master, _, worker = await cluster.form([""] * 3)
    await cluster.add_pod("database", worker, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}])
    deployment = await cluster.create("Deployment", "single", {"strategy": {"type": "Recreate"}})
    await cluster.add_pod("single", worker, await cluster.create("ReplicaSet", "single", {}, deployment))
    await cluster.add_pod("orphan", worker, {**cluster.owner, "uid": "of-an-earlier-one"})
    own = {"key": "own", "effect": "PreferNoSchedule"}
    await cluster.ask("PATCH", "/api/v1/nodes/node-3", {"spec": {"taints": [own]}})

    await worker.machine.power_off()
    assert 20 <= await cluster.seconds_until_replaced(worker) <= 27
    await cluster.add_pod("late", worker)  # the scheduler had not seen the taint yet
    await asyncio.sleep(7)
    assert await cluster.pods() == {"node-1", "node-2", "database", "single", "orphan"}
    assert await cluster.taints() == [("node-3", "own"), ("node-3", "kairos.io/lost")]
    replaced = [("ReplacedAfterNodeLoss", name) for name in ("late", "node-3")]
    assert await cluster.events() == [("NodeLost", "node-3"), *replaced]

    await cluster.restart_agent(master)  # so it does not know who has set the taint
    await cluster.boot(worker)
    await cluster.wait_until_ready()
    await asyncio.sleep(3)
    assert await cluster.taints() == [("node-3", "own")]


def test_the_replaceable_pods_of_a_lost_worker_go_and_its_taint_ends_with_its_return(runner):
    runner.run(lose_a_worker)


async def lose_the_only_worker_that_takes_pods(lab):
    cluster = Cluster(lab)
    _, cordoned, worker = await cluster.form([""] * 3)
    await cluster.ask("PATCH", f"/api/v1/nodes/{cordoned.name}", {"spec": {"unschedulable": True}})
    await worker.machine.power_off()
    await cluster.seconds_until_replaced(worker)
    assert await cluster.pods() == {"node-1", "node-2"}


def test_a_pod_is_replaced_if_only_the_master_may_run_it(runner):
    runner.run(lose_the_only_worker_that_takes_pods)


async def lose_one_worker_after_another(lab):
    cluster = Cluster(lab)
    _, *workers = await cluster.form([""] * 4)
    for worker in workers:
        await worker.machine.power_off()
        assert await cluster.seconds_until_replaced(worker) <= 30


def test_each_further_lost_worker_gets_failover(runner):
    runner.run(lose_one_worker_after_another)


async def leave_a_worker_off(lab):
    cluster = Cluster(lab)
    *others, worker = await cluster.form([""] * 3)
    for agent in cluster.agents:
        await agent.machine.power_off()
    await lab.skip(30 * 3600)
    for agent in others:
        await cluster.boot(agent)
    await until(others, lambda seen: all(each["me"]["engine"] == "ready" for each in seen), 120, "a cluster")
    assert await cluster.seconds_until_replaced(worker) <= LONG
    assert await cluster.pods() == {"node-1", "node-2"}


def test_a_machine_that_stays_off_after_a_long_power_cut_loses_its_pods(runner):
    runner.run(leave_a_worker_off)


async def stop_kubernetes_on_a_worker(lab):
    cluster = Cluster(lab)
    _, _, worker = await cluster.form([""] * 3)
    await worker.machine.run("kairos", "engine", "stop")
    assert 20 <= await cluster.seconds_until_replaced(worker) <= LONG
    await worker.machine.run("kairos", "engine", "start")
    await cluster.wait_until_ready()
    await asyncio.sleep(3)
    assert await cluster.taints() == []


def test_a_node_that_is_not_ready_loses_its_pods_although_its_agent_answers(runner):
    runner.run(stop_kubernetes_on_a_worker)


async def stop_an_agent_and_cut_the_power_briefly(lab):
    cluster = Cluster(lab)
    _, _, worker = await cluster.form([""] * 3)
    await worker.stop(signal.SIGTERM)
    await asyncio.sleep(LONG)
    await cluster.require_untouched("a stopped agent")
    await worker.machine.power_off()
    await cluster.boot(worker)
    await cluster.wait_until_ready()
    await worker.machine.power_off()
    await asyncio.sleep(10)
    await cluster.boot(worker)
    await asyncio.sleep(LONG - 10)
    await cluster.require_untouched("an outage of 10 s")


def test_a_stopped_agent_and_a_short_outage_cost_no_pod(runner):
    runner.run(stop_an_agent_and_cut_the_power_briefly)


async def pause_the_master(lab):
    from kairos_testing.virtual.system.kernel import kernel

    cluster = Cluster(lab)
    master, _, worker = await cluster.form([""] * 3)
    await worker.stop(signal.SIGTERM)  # so only the Lease shows that the machine runs
    for stop in (master.machine.freeze, master.machine.suspend):
        await asyncio.sleep(9)
        await stop()
        await asyncio.sleep(2 * LONG)
        await master.machine.resume()
        await asyncio.sleep(LONG)
        await cluster.require_untouched(stop.__name__)
    for _ in range(20 * LONG):  # the agent keeps running, and starts the server again and again
        for server in [each for each in kernel.processes.values() if "server" in each.command]:
            server.end(-signal.SIGKILL)
        await asyncio.sleep(0.1)
    await until([master], lambda seen: seen[0]["me"]["engine"] == "ready", 120, "the API server")
    await asyncio.sleep(LONG)
    await cluster.require_untouched("a paused API server")


@pytest.mark.thorough
def test_a_frozen_or_suspended_master_and_a_paused_api_server_cost_no_pod(runner):
    runner.run(pause_the_master)


async def cut_off_a_site(lab):
    cluster = Cluster(lab)
    agents = await cluster.form(["home", "home", "home", "shed", "shed"])
    machines = [each.machine for each in agents]
    await lab.partition(machines[:3], machines[3:])
    await asyncio.sleep(2 * LONG)
    await cluster.require_untouched("a site that is cut off")
    await machines[4].power_off()
    for machine in machines[:4]:
        await machine.link.block(())
    await cluster.seconds_until_replaced(agents[4])
    assert await cluster.pods() == {each.name for each in agents[:4]}


@pytest.mark.thorough
def test_a_site_that_is_cut_off_keeps_its_pods_but_a_dead_machine_in_it_does_not(runner):
    runner.run(cut_off_a_site)


async def switch_on_and_off(lab):
    cluster = Cluster(lab)
    master, _, worker = await cluster.form([""] * 3)
    await cluster.restart_agent(master, failover={"enable": False})
    await cluster.wait_until_ready()
    await worker.machine.power_off()
    await asyncio.sleep(LONG)
    await cluster.require_untouched("a loss while failover is off")
    await cluster.restart_agent(master, failover={"after": 30})
    assert await cluster.seconds_until_replaced(worker) >= 30
    assert await cluster.taints() == [("node-3", "kairos.io/lost")]
    await cluster.restart_agent(master, failover={"enable": False})
    await asyncio.sleep(15)
    assert await cluster.taints() == []


@pytest.mark.thorough
def test_failover_is_on_unless_the_setting_is_false_and_turning_it_off_removes_the_taint(runner):
    runner.run(switch_on_and_off)


async def lose_each_master(lab):
    cluster = Cluster(lab, masters=3)
    agents = await cluster.form([""] * 3)
    for number, agent in enumerate(agents):
        await agent.machine.power_off()
        assert 20 <= await cluster.seconds_until_replaced(agent, via=agents[number - 1]) <= 30
        await cluster.boot(agent)
        await cluster.wait_until_ready()
        await asyncio.sleep(5)
        assert await cluster.taints() == []
    reasons = [reason for reason, _ in await cluster.events()]
    assert reasons == ["NodeLost"] * 3 + ["ReplacedAfterNodeLoss"] * 3


@pytest.mark.thorough
def test_the_other_masters_replace_the_pods_of_any_master_and_report_that_once(runner):
    runner.run(lose_each_master)


async def three_machines(lab):
    world = await new_world(lab, 1, is_verbose=False)
    await membership.form_cluster(world)
    return world, (await membership.ensure_workers(world, 2))[0]


async def go_down_in_a_rollout(lab):
    world, worker = await three_machines(lab)
    settings = world.new_path("failover.yaml")
    settings.write_text("p2p: {failover: {enable: true, after: 15}}")
    await world.terminal.run("apply", str(settings), "--yes")
    pod = world.pod_of(worker)
    starts = len(world.engine.starts(worker.machine))
    await world.terminal.run("restart", worker.name, "--engine", "--yes", "--no-wait")
    while len(world.engine.starts(worker.machine)) == starts:  # noqa: ASYNC110 - no event tells that
        await asyncio.sleep(0.05)
    await worker.power_off()  # a simulated machine cannot reboot itself
    await asyncio.sleep(2 * LONG)
    assert pod in await stored_pods(world)
    await worker.power_on()
    await check(world)
    await worker.power_off()
    await asyncio.sleep(22)  # less than the default needs
    assert pod not in await stored_pods(world)


@pytest.mark.thorough
def test_an_applied_time_holds_except_during_the_turn_of_a_machine_in_a_rollout(runner):
    runner.run(go_down_in_a_rollout)


async def restore_a_taint(lab):
    world, worker = await three_machines(lab)

    async def is_tainted():
        return "taints" in (await world.api.ask("GET", f"/api/v1/nodes/{worker.name}"))["spec"]

    await worker.power_off()
    await world.until("the Node is tainted", is_tainted)
    await play_move(world, Move("backup"))
    await worker.power_on()
    await check(world)
    await play_move(world, Move("restore-in-place"))
    assert not await is_tainted()
    await asyncio.sleep(LONG)
    await check(world)


@pytest.mark.thorough
def test_a_restore_costs_no_pod_and_brings_no_taint_back(runner):
    runner.run(restore_a_taint)


async def live_with_masters_that_ignore_renewals(lab):
    from unittest.mock import patch

    world = await new_world(lab, 1, is_verbose=False)
    world.engine.patience = 30
    with patch("kairos_failover.taints._renewal_of", lambda lease: "never"):
        return await play_in(world, 1, [Move("stopped-agent", 1)])


@pytest.mark.thorough
def test_the_lifecycle_test_notices_a_master_that_ignores_the_lease(runner):
    assert "live_nodes_keep_their_pods" in runner.run(live_with_masters_that_ignore_renewals).result.failure
