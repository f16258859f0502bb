"""Rollouts on fake nodes: the real driver, the real commands and signed orders, with a fake action."""

import asyncio
import json
import time
from base64 import b64decode, b64encode
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout import commands, cordons, driver, routes
from kairos_fleet.rollout.action import Action
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient
from kairos_fleet.rollout.kinds import Actions
from kairos_fleet.rollout.rules import Need
from kairos_fleet.rollout.state import TOPIC, decode

from kairos_core import EngineError, EngineState, KairosError, Role
from kairos_core.trust.signed_orders import OrderBook


class FakeAction(Action):
    """Sets a machine's version. `apply` waits for `gate`, and then raises `error` if there is one."""

    def __init__(self, name, log):
        self.name, self.log, self.version, self.error, self.gate = name, log, 1, None, asyncio.Event()
        self.gate.set()

    async def prepare(self, order):
        return Need.NOTHING if self.version == order.target["version"] else Need.DRAIN

    async def apply(self, order):
        self.log.append(self.name)
        await self.gate.wait()
        if self.error:
            raise self.error
        self.version = order.target["version"]

    async def revert(self, order):
        self.log.append(f"{self.name} back")


class Cluster:
    """The nodes, and fakes of the Kubernetes API (a drainer) and of the HTTP connection to the first node's API."""

    def __init__(self, network):
        self.network, self.until, self.loop = network, network.until, asyncio.get_running_loop()
        self.book, self.nodes = OrderBook(network.operator.peer_id, bytes(32)), []
        self.log, self.cordoned, self.blocked = [], set(), ""

    async def add(self, name):
        node = await self.network.add(name)
        node.action, node.signed_values = FakeAction(name, self.log), self.book.signed_values
        node.engine.drainer = lambda: asyncio.sleep(0, self)
        self.network.topics.setdefault("peers", {})[node.peer] = {"kind": "node", "node": name}
        self.network.topics.setdefault("reports", {})[node.peer] = {"engine": "ready"}
        self.nodes.append(node)
        node.wake()
        return node

    async def drain_labelled(self, name, label):
        self.cordoned.add(name)
        if name == self.blocked:
            raise EngineError("cannot evict the pod default/web")

    async def labelled_nodes(self, label):
        return list(self.cordoned)

    async def uncordon(self, name, label):
        self.cordoned.remove(name)

    def get(self, route):
        if route == "orders":
            orders = [{"signed": b64encode(each.raw)} for each in self.book.of("value").values()]
            return {"operator": str(self.book.operator), "network": self.book.network.hex(), "orders": orders}
        answer = routes.ROUTES[0].handler(SimpleNamespace(control=self.nodes[0]))
        return json.loads(asyncio.run_coroutine_threadsafe(answer, self.loop).result().body)

    def put(self, body, route):
        async def take():
            for each in body["orders"]:
                self.book.take(b64decode(each))
            self.nodes[0].wake()

        asyncio.run_coroutine_threadsafe(take(), self.loop).result()

    async def start(self, version=2, *, kind="settings", wait=True):
        """Start a rollout, and return its error message or ""."""

        def command():
            client, target = RolloutClient(self), {"version": version}
            previous = client.current_target(kind) or {"version": 1}
            fields = {"machines": client.machines(), "target": target, "previous": previous, "is_lasting": True}
            client.start(Proposal(kind=kind, title=f"Set {version}", **fields), Options(yes=True, wait=wait))

        try:
            await asyncio.to_thread(command)
        except KairosError as error:
            return str(error)
        return ""

    async def rollout(self, *arguments):
        """Run `kairos rollout`, and return its output and its error."""
        result = await asyncio.to_thread(CliRunner().invoke, commands.group, arguments)
        assert isinstance(result.exception, KairosError | None), result.output
        return f"{result.output}{result.exception or ''}"

    def versions(self):
        return [node.action.version for node in self.nodes]

    def findings(self):
        return self.nodes[0].fleet.rollouts.examine()

    def status(self):
        return self.nodes[0].fleet.rollouts.summaries()[-1].status


@pytest.fixture
async def cluster(network, monkeypatch):
    made = Cluster(network)
    monkeypatch.setattr(Actions, "of", lambda self, kind: self._fleet.host.action)
    monkeypatch.setattr(commands, "ApiClient", lambda _: made)
    monkeypatch.setattr("kairos_fleet.rollout.client.POLL", 0.01)
    monkeypatch.setattr("kairos_core.cli.signing.read_keys", lambda: {"file": network.operator})
    monkeypatch.setattr(driver, "CORDON_CHECK_DELAY", 0.05)
    masters = [await made.add(name) for name in ("m1", "m2", "w1", "w2")][:2]
    for node in masters:
        node.me = replace(node.me, role=Role.HA)
    network.elect(*masters)
    return made


def state_of(node):
    return decode(node.published(TOPIC).get(node.peer))


async def test_a_machine_that_joins_after_a_rollout_is_undone_gets_the_previous_state(cluster):
    assert await cluster.start() == ""
    assert (cluster.log, cluster.versions(), cluster.cordoned) == (["m1", "m2", "w1", "w2"], [2] * 4, set())
    assert "no rollout is in progress" in await cluster.rollout("abort")
    await cluster.nodes[3].stop()
    assert "not changed yet: w2" in await cluster.rollout("undo", "--yes")
    await cluster.nodes[3].start()
    (await cluster.add("w3")).action.version = 7
    await cluster.until(lambda: cluster.versions() == [1] * 5)


@pytest.mark.parametrize(("command", "versions"), [("resume", [2, 2, 2, 2]), ("abort", [2, 2, 1, 1])])
async def test_the_suggested_command_unblocks_a_rollout_that_cannot_drain_a_node(cluster, command, versions):
    cluster.blocked = "w1"
    assert "halted: cannot evict the pod default/web" in await cluster.start()
    assert (cluster.versions(), cluster.cordoned) == ([2, 2, 1, 1], set())
    [finding], cluster.blocked = cluster.findings(), ""
    assert f"kairos rollout {command} settings" in finding.remedy
    await cluster.rollout(command, "settings")
    assert (cluster.findings(), cluster.versions()) == ((), versions)


async def test_a_paused_rollout_finishes_its_step_and_an_aborted_one_needs_an_explicit_resume(cluster):
    (gate := cluster.nodes[0].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.log)
    assert "is running, so nothing was changed" in await cluster.rollout("undo", "--yes")
    await cluster.rollout("pause")
    gate.set()
    await cluster.until(lambda: cluster.status() == "paused")
    assert "is paused, so nothing was changed" in await cluster.start(3)
    await cluster.rollout("abort")
    for arguments in (["resume"], ["pause", "settings"]):
        assert "is aborted. To start it again: kairos rollout resume settings" in await cluster.rollout(*arguments)
    assert "m1 done - m2 prepared - w1 prepared" in " ".join((await cluster.rollout("status")).split())
    assert "The rollout is complete" in await cluster.rollout("resume", "settings")


async def test_a_halted_rollback_does_not_make_the_failed_change_the_desired_state(cluster):
    cluster.nodes[1].action.error = FleetError("broken")
    assert "m2: broken. The machine has gone back" in await cluster.start()
    cluster.nodes[0].action.error = FleetError("broken too")
    assert "m1: broken too" in await cluster.rollout("undo", "--yes")
    assert await asyncio.to_thread(lambda: RolloutClient(cluster).current_target("settings")) == {"version": 1}


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (FleetError(""), "the step apply failed with FleetError"),
        (KeyError("secret"), "the step apply failed with KeyError"),
        (asyncio.CancelledError(), "the step apply was interrupted"),
        (FleetError("no answer from\nhttps://user:secret@mirror"), "no answer from https://***@mirror"),
    ],
)
async def test_every_kind_of_error_halts_the_rollout_and_publishes_no_secret(cluster, error, reason):
    cluster.nodes[0].action.error = error
    assert f"halted: m1: {reason}" in await asyncio.wait_for(cluster.start(), 60)
    assert cluster.log == ["m1", "m1 back"]
    assert "secret" not in str(cluster.network.topics[TOPIC])


async def test_a_machine_that_cannot_save_its_state_halts_the_rollout_before_any_change(cluster):
    worker = cluster.nodes[3]
    (obstacle := worker.fleet.directory / ".rollout.json.draft").mkdir(parents=True)
    await cluster.start(wait=False)
    await cluster.until(lambda: worker.task.done() and cluster.status() == "halted")
    assert "w2: cannot write" in cluster.findings()[0].message
    assert isinstance(worker.task.exception(), FleetError)
    assert cluster.log == []
    obstacle.rmdir()
    await worker.start()
    assert "The rollout is complete" in await cluster.rollout("resume")


@pytest.mark.parametrize("damage", [{}, {"ticket": -1}], ids=["intact", "damaged"])
async def test_a_machine_that_restarts_during_its_rollout_step_finishes_the_step(cluster, damage):
    worker = cluster.nodes[2]
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await worker.stop()
    file = worker.fleet.directory / "rollout.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | damage))
    worker.action.gate.set()
    await worker.start()
    await cluster.until(lambda: cluster.versions() == [2] * 4 and not cluster.cordoned)
    assert cluster.log == ["m1", "m2", "w1", "w1", "w2"]


async def test_a_worker_that_gives_no_result_halts_the_rollout_and_is_uncordoned(cluster, monkeypatch):
    monkeypatch.setattr(driver, "TURN_TIMEOUT", 0.05)
    cluster.nodes[2].action.gate.clear()
    assert "halted: w1: no result" in await cluster.start()
    assert cluster.cordoned == set()


async def test_a_machine_publishes_its_ledger_entry_again_when_the_entry_is_lost(cluster):
    await cluster.start()
    worker = cluster.nodes[3]
    worker.publish(TOPIC, None)
    await cluster.until(lambda: state_of(worker))
    assert state_of(worker).progress["settings"].step == "done"


async def test_a_master_uncordons_a_node_that_an_earlier_rollout_step_left_cordoned(cluster):
    await cluster.start()
    cluster.cordoned.add("w1")
    cluster.network.elect(cluster.nodes[0])
    await cluster.until(lambda: not cluster.cordoned)


@pytest.mark.parametrize("name", ["M1", "", "--all", 7])
async def test_a_node_name_that_is_invalid_or_belongs_to_another_machine_is_not_drained(cluster, name):
    master, worker = cluster.nodes[0], cluster.nodes[2]
    cluster.network.topics["peers"][worker.peer] = {"kind": "node", "node": name}
    with pytest.raises(FleetError, match="cannot drain w1"):
        await cordons.cordon_only(master, master.fleet.rollouts.view(), [worker.peer])
    assert cluster.cordoned == set()


async def test_a_machine_must_acquire_the_restart_lock_again_for_a_second_restart(cluster):
    first = cluster.nodes[0]
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        ticket = state_of(first).ticket
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        assert state_of(first).ticket > ticket


async def test_a_master_that_was_ready_until_now_does_not_count_as_down(cluster, monkeypatch):
    master, later = cluster.nodes[0], SimpleNamespace(monotonic=lambda: time.monotonic() + 3600)
    monkeypatch.setattr(driver, "time", later)
    master.wake()
    await cluster.until(lambda: not master.fleet.rollouts.view().is_down)
    master.engine_state = EngineState.STARTING
    await cluster.start(wait=False)
    await cluster.until(lambda: state_of(master))
    assert not master.fleet.rollouts.view().is_down


async def test_the_rollout_driver_handles_a_ledger_change_before_it_requests_the_next(cluster):
    """The host pauses in proportion to the time between a change and the request for the next one."""
    await cluster.start()
    node, events, changed = cluster.nodes[3], [], asyncio.Event()
    await node.stop()

    async def changes():
        await changed.wait()
        events.clear()
        yield
        events.append("next change")

    node.changes, node.announce_maintenance = changes, lambda _: events.append("handled")
    node.task = asyncio.create_task(node.fleet.rollouts.run())
    changed.set()
    await cluster.until(lambda: "next change" in events)
    assert events[0] == "handled"
