"""Rollouts on fake nodes: the real driver, the real commands and signed orders, with a fake action."""

import asyncio
import json
import re
import threading
import time
from base64 import b64decode, b64encode
from copy import deepcopy
from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from kairos_fleet import routes
from kairos_fleet.apply.command import _behind
from kairos_fleet.dashboard_actions import ACTIONS
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout import commands, cordons, driver
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient
from kairos_fleet.rollout.kinds import Action, Actions
from kairos_fleet.rollout.rules import Need, Work
from kairos_fleet.rollout.state import TOPIC, decode

from kairos_core import EngineError, EngineState, Identity, KairosError, PeerId, ProtocolError, Role
from kairos_core.trust.signed_orders import OrderBook, sign_order
from kairos_sdk.datastore.operations import finish_in_thread
from kairos_sdk.engine.drain import Kubectl


def target_of(version):
    """Return a target in the format of applied settings, which the cluster's definition records."""
    return {"sha256": "0" * 64, "size": version}


class FakeAction(Action):
    """Sets a machine's version. `apply` waits for `gate`, and then raises `error` if there is one."""

    def __init__(self, name, log):
        self.name, self.log, self.version, self.error, self.gate = name, log, 1, None, asyncio.Event()
        self.gate.set()

    async def prepare(self, order):
        return Need.NOTHING if self.version == order.target["size"] else Need.DRAIN

    async def difference(self, target):
        return ""

    async def apply(self, order):
        self.log.append(self.name)
        await self.gate.wait()
        if self.error:
            raise self.error
        self.version = order.target["size"]

    async def revert(self, order):
        self.log.append(f"{self.name} back")


class Cluster:
    """The nodes, and fakes of the Kubernetes API (a drainer) and of the HTTP connection to the first node's API."""

    def __init__(self, network):
        self.network, self.until, self.loop = network, network.until, asyncio.get_running_loop()
        self.book, self.nodes = OrderBook(network.operator.peer_id, bytes(32)), []
        self.log, self.cordoned, self.blocked, self.webhook_is_down = [], set(), "", False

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
        if self.webhook_is_down:
            raise EngineError("failed calling webhook")
        self.cordoned.remove(name)

    def get(self, route):
        if route == "orders":
            orders = [{"signed": b64encode(each.raw)} for each in self.book.of("value").values()]
            return {"operator": str(self.book.operator), "network": self.book.network.hex(), "orders": orders}
        answer = routes.ROLLOUT_ROUTES[0].handler(SimpleNamespace(control=self.nodes[0]))
        return json.loads(asyncio.run_coroutine_threadsafe(answer, self.loop).result().body)

    def post(self, body, *_):
        plan = self.nodes[-1].fleet.drain_losses.describe([PeerId.parse(each) for each in body["peers"]])
        return {"done": True, "result": asyncio.run_coroutine_threadsafe(plan, self.loop).result()}

    def put(self, body, route):
        async def take():
            for each in body["orders"]:
                self.book.take(b64decode(each))
            self.nodes[0].wake()

        asyncio.run_coroutine_threadsafe(take(), self.loop).result()

    async def start(self, version=2, *, kind="settings", wait=True, **changes):
        """Start a rollout, and return its error message or ""."""

        def command():
            client, target = RolloutClient(self), target_of(version)
            previous = client.current_target(kind) or target_of(1)
            fields = {"machines": client.machines(), "target": target, "previous": previous, "is_lasting": True}
            client.start(Proposal(kind=kind, title=f"Set {version}", **fields | changes), Options(yes=True, wait=wait))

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

    async def current_target(self):
        return await asyncio.to_thread(lambda: RolloutClient(self).current_target("settings"))

    def signed_order(self):
        [order] = self.book.of("value").values()
        return order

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
    monkeypatch.setattr("kairos_app.cli.signing.read_keys", lambda: {"file": network.operator})
    monkeypatch.setattr(driver, "CORDON_CHECK_DELAY", 0.05)
    monkeypatch.setattr(driver, "SAVE_RETRY", 0.05)
    monkeypatch.setattr(driver.cordons, "PAUSE", 0)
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


@pytest.mark.parametrize(
    ("command", "changes", "versions"),
    [("resume", {}, [2, 2, 2, 2]), ("undo", {}, [1, 1, 1, 1]), ("abort", {"previous": None}, [2, 2, 1, 1])],
)
async def test_the_suggested_command_unblocks_a_rollout_that_cannot_drain_a_node(cluster, command, changes, versions):
    cluster.blocked = "w1"
    error = await cluster.start(**changes)
    assert "halted: cannot evict the pod default/web" in error
    assert (cluster.versions(), cluster.cordoned) == ([2, 2, 1, 1], set())
    [finding], cluster.blocked = cluster.findings(), ""
    for advice in (finding.remedy, error, await cluster.rollout("status")):
        assert f"kairos rollout {command} settings" in advice
    await cluster.rollout(command, "settings", *["--yes"] * (command == "undo"))
    assert (cluster.findings(), cluster.versions()) == ((), versions)


async def test_a_paused_rollout_finishes_its_step_and_an_aborted_one_needs_an_explicit_resume(cluster):
    (gate := cluster.nodes[0].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.log)
    assert "is running, so nothing was changed" in await cluster.rollout("undo", "--yes")
    preview = await cluster.rollout("undo", "--dry-run")
    assert "is running, so this plan cannot start yet" in preview
    assert "Undo: Set 2" in preview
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
    assert await cluster.current_target() == target_of(1)
    assert cluster.findings()[0].remedy.endswith("kairos rollout abort settings")


async def test_an_undo_skips_the_same_machines_and_uses_the_same_canary_as_the_rollout(cluster):
    cluster.nodes[3].action.version, cluster.nodes[3].action.error = 7, FleetError("broken")
    assert "w2: broken" in await cluster.start(canary=True)
    await cluster.rollout("resume", "--skip", "w2")
    cluster.log.clear()
    output = await cluster.rollout("undo", "--yes")
    assert "Skipped, as before: w2" in output
    assert (cluster.log, cluster.versions()) == (["w1", "m1", "m2"], [1, 1, 1, 7])
    assert "settings" not in state_of(cluster.nodes[3]).progress


async def test_a_complete_rollout_still_counts_as_applied_after_an_abort(cluster):
    await cluster.nodes[3].stop()
    await cluster.start()
    await cluster.rollout("abort", "settings")
    await cluster.nodes[3].start()
    assert (cluster.status(), await cluster.current_target()) == ("aborted", target_of(2))
    assert await asyncio.to_thread(lambda: _behind(RolloutClient(cluster), is_complete=True)) == {"w2"}


async def test_a_rollout_aborted_during_its_last_step_still_counts_as_applied(cluster):
    (gate := cluster.nodes[3].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w2" in cluster.log)
    await cluster.rollout("abort")
    gate.set()
    await cluster.until(lambda: cluster.nodes[0].fleet.rollouts.summaries()[0].message.endswith("will change"))
    assert cluster.status() == "aborted"
    assert await cluster.current_target() == target_of(2)


async def signed_by_an_isolated_bridge(cluster, book, *arguments):
    """Run `kairos rollout` against an outdated copy of the signed orders, and return the order that it signs."""
    [before], current = book.of("value").values(), cluster.book
    cluster.book = book
    await cluster.rollout(*arguments)
    order, cluster.book = cluster.signed_order(), current
    assert order != before
    return order


@pytest.mark.parametrize("command", ["pause", "abort", "resume --no-wait", "undo --yes --no-wait"])
async def test_a_bridge_with_an_outdated_ledger_cannot_overwrite_a_newer_rollout(cluster, monkeypatch, command):
    await cluster.start()
    outdated = deepcopy(cluster.book)
    monkeypatch.setattr("kairos_app.cli.signing.time", SimpleNamespace(time=lambda: time.time() + 60))
    await cluster.start(3)
    late = await signed_by_an_isolated_bridge(cluster, outdated, *command.split(), "settings")
    assert cluster.book.take(late.raw) is None
    assert await cluster.current_target() == target_of(3)


async def test_an_abort_wins_over_a_simultaneous_resume_by_another_operator(cluster):
    await cluster.start()
    outdated = deepcopy(cluster.book)
    await cluster.rollout("abort", "settings")
    cluster.book.take((await signed_by_an_isolated_bridge(cluster, outdated, "resume", "--no-wait")).raw)
    assert cluster.status() == "aborted"


async def test_a_command_fails_if_another_operator_has_started_a_rollout_meanwhile(cluster):
    await cluster.start()
    client = await asyncio.to_thread(RolloutClient, cluster)
    order = (await asyncio.to_thread(client.orders))["settings"]
    await cluster.start(3)
    newest, options = cluster.signed_order(), Options(yes=True)
    proposal = Proposal(kind="settings", title="Set 4", machines=client.machines(), target=target_of(4))
    for call in ((client.amend, order, 1), (client.undo, order, options), (client.start, proposal, options)):
        with pytest.raises(FleetError, match="another operator has just changed the rollout"):
            await asyncio.to_thread(*call)
    assert cluster.signed_order() == newest


async def test_a_replayed_or_forged_rollout_order_is_rejected(cluster):
    await cluster.start()
    old = cluster.signed_order()
    await cluster.start(3)
    assert cluster.book.take(old.raw) is None
    with pytest.raises(ProtocolError):
        cluster.book.take(sign_order(replace(old, serial=1 << 60), Identity(b"w" * 32), cluster.book.network).raw)
    assert await cluster.current_target() == target_of(3)


async def test_a_worker_that_was_offline_during_two_rollouts_applies_only_the_last_one(cluster):
    await cluster.nodes[3].stop()
    assert (await cluster.start(2), await cluster.start(3)) == ("", "")
    await cluster.nodes[3].start()
    await cluster.until(lambda: cluster.versions() == [3] * 4)
    assert cluster.log.count("w2") == 1


@pytest.mark.parametrize(
    ("accepts", "excuse"),
    [((), "follows no rollouts: its agent is too old"), (("restart",), "does not accept orders of the kind settings")],
    ids=["older agent", "refusal"],
)
async def test_a_machine_that_does_not_accept_a_rollout_is_named_before_any_change(cluster, capsys, accepts, excuse):
    def restrict(node):
        entries = cluster.network.topics["fleet-inventory"]
        entries[node.peer] = {**entries[node.peer], "accepts": list(accepts)}

    for node in cluster.nodes:
        await node.stop()  # a running node would publish its inventory again
    restrict(cluster.nodes[3])
    assert await cluster.start(wait=False) == ""
    assert f"w2 is left out: it {excuse}" in capsys.readouterr().err
    await cluster.rollout("abort")
    restrict(cluster.nodes[1])
    assert f"nothing was changed, because the master m2 {excuse}" in await cluster.start(masters_first=True)


def test_a_machine_rejects_a_kind_of_rollout_that_its_own_settings_refuse():
    with pytest.raises(FleetError, match=r"its p2p\.fleet\.refuse lists settings"):
        Actions(None, ("restart",)).of("settings")


async def test_a_machine_that_does_not_finish_preparing_halts_the_rollout(cluster, monkeypatch):
    cluster.nodes[3].action.prepare = lambda order: asyncio.Event().wait()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.nodes[0].fleet.rollouts.summaries()[0].message == "preparing w2")
    await cluster.rollout("pause")
    await cluster.until(lambda: not cluster.nodes[0].fleet.rollouts._tasks)
    with monkeypatch.context() as patch:
        patch.setattr(driver, "PREPARE_TIMEOUT", 0.01)
        assert "halted: w2: not prepared after" in await cluster.rollout("resume")
    assert cluster.log == []
    assert "The rollout is complete" in await cluster.rollout("resume", "--skip", "w2")


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (FleetError(""), "the step apply failed with OperationError"),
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


def block_saving(node):
    (obstacle := node.fleet.directory / ".rollout.json.replaced").mkdir(parents=True)
    return obstacle


def cannot_save(node):
    return any(each.message.startswith("cannot write") for each in node.fleet.rollouts.examine())


@pytest.mark.parametrize("at", [0, 3], ids=["master", "worker"])
async def test_a_machine_that_cannot_save_its_state_halts_the_rollout_before_any_change(cluster, at):
    node = cluster.nodes[at]
    obstacle = block_saving(node)
    assert f"halted: {node.me.name}: cannot write" in await cluster.start()
    assert cannot_save(node)
    assert not node.task.done()
    obstacle.rmdir()
    await cluster.until(lambda: not cannot_save(node))
    assert (cluster.status(), cluster.log) == ("halted", [])
    assert "The rollout is complete" in await cluster.rollout("resume")


async def test_a_worker_whose_disk_fills_up_before_its_turn_halts_the_rollout(cluster):
    (gate := cluster.nodes[0].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.log)
    block_saving(cluster.nodes[2])
    gate.set()
    await cluster.until(lambda: cluster.status() == "halted")
    assert "w1: cannot write" in cluster.findings()[0].message
    assert (cluster.log, cluster.cordoned) == (["m1", "m2"], set())


async def test_a_change_is_not_repeated_if_its_result_cannot_be_saved_immediately(cluster):
    worker = cluster.nodes[2]
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    obstacle = block_saving(worker)
    worker.action.gate.set()
    await cluster.until(lambda: cannot_save(worker))
    obstacle.rmdir()
    await cluster.until(lambda: cluster.status() == "complete")
    assert cluster.log == ["m1", "m2", "w1", "w2"]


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


async def test_a_worker_that_times_out_halts_the_rollout_and_is_uncordoned(cluster, monkeypatch):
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


@pytest.mark.parametrize("had_rollout", [True, False])
async def test_a_master_uncordons_a_node_that_is_cordoned_in_a_restored_backup(cluster, monkeypatch, had_rollout):
    master, checks = cluster.nodes[0], []

    async def has_cordons(_):
        checks.append(bool(cluster.cordoned))
        return checks[-1]

    if had_rollout:
        await cluster.start()
    monkeypatch.setattr(driver.cordons, "has_cordons", has_cordons)
    cluster.network.elect(master)
    await cluster.until(lambda: checks or not had_rollout)
    cluster.cordoned.add("w1")
    cluster.network.elect(master, origin="backup", generation=2)
    await cluster.until(lambda: not cluster.cordoned)


@pytest.mark.parametrize("name", ["M1", "", "--all", 7])
async def test_a_worker_is_not_drained_if_its_node_name_is_invalid_or_belongs_to_a_master(cluster, name):
    cluster.network.topics["peers"][cluster.nodes[2].peer] = {"kind": "node", "node": name}
    error = await cluster.start()
    assert "cannot drain w1" in error
    assert (cluster.log, cluster.cordoned) == (["m1", "m2"], set())
    [advice] = re.findall(r"kairos rollout (resume --skip \w+)", error)
    assert "The rollout is complete" in await cluster.rollout(*advice.split())


async def test_a_worker_is_drained_although_another_worker_reports_the_same_node_name(cluster):
    old = await cluster.add("old")
    await old.stop()
    cluster.network.topics["peers"][old.peer] = {"kind": "node", "node": "w1"}
    assert await cluster.start() == ""
    assert cluster.versions() == [2, 2, 2, 2, 1]


async def test_a_machine_must_acquire_the_restart_lock_again_for_a_second_restart(cluster):
    first = cluster.nodes[0]
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        ticket = state_of(first).ticket
    async with asyncio.timeout(60), first.fleet.rollouts.local_turn():
        assert state_of(first).ticket > ticket


async def test_a_master_that_has_only_just_become_unready_does_not_count_as_down(cluster, monkeypatch):
    master, later = cluster.nodes[0], SimpleNamespace(monotonic=lambda: time.monotonic() + 3600)
    monkeypatch.setattr(driver, "time", later)
    master.wake()
    await cluster.until(lambda: not master.fleet.rollouts.view().is_down)
    master.engine_state = EngineState.STARTING
    await cluster.start(wait=False)
    await cluster.until(lambda: state_of(master))
    assert not master.fleet.rollouts.view().is_down


async def test_the_rollout_driver_handles_each_ledger_change_before_waiting_for_another(cluster):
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


async def test_watching_a_rollout_as_json_prints_one_line_for_each_change(cluster, monkeypatch):
    gate, print_json = cluster.nodes[3].action.gate, commands.print_json

    def print_and_continue(value, **options):
        print_json(value, **options)
        cluster.loop.call_soon_threadsafe(gate.set)

    monkeypatch.setattr("kairos_fleet.rollout.client.print_json", print_and_continue)
    gate.clear()
    await cluster.start(wait=False)
    lines = (await cluster.rollout("status", "-w", "-o", "json")).splitlines()
    statuses = [json.loads(line)[0]["status"] for line in lines]
    assert (set(statuses[:-1]), statuses[-1]) == ({"running"}, "complete")
    assert all(line != previous for previous, line in pairwise(lines))


async def test_the_help_and_the_error_for_a_misspelt_kind_list_the_kinds_of_rollouts(cluster):
    assert "KIND selects" in await cluster.rollout("pause", "--help")
    assert "Use one of: kubernetes, agent, settings, restart" in await cluster.rollout("status", "setings")


def test_the_dashboard_rejects_a_download_url_with_a_password_before_logging_the_command():
    [upgrade] = [each for each in ACTIONS if each.name == "upgrade-kubernetes"]
    assert upgrade.arguments({"version": "1.34.3", "from": "/srv/a@b"})[-1] == "--from=/srv/a@b"
    with pytest.raises(ValueError, match="not a valid value"):
        upgrade.arguments({"version": "1.34.3", "from": "https://me:password@mirror.example/k3s"})


async def test_a_worker_announces_maintenance_while_a_rollout_changes_it(cluster):
    worker, announced = cluster.nodes[2], [False]
    worker.announce_maintenance = announced.append
    worker.action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    assert announced[-1]
    worker.action.gate.set()
    await cluster.until(lambda: not announced[-1])


async def test_the_code_of_a_rollout_is_not_imported_on_the_event_loop(cluster, monkeypatch):
    threads = set()
    monkeypatch.setattr("kairos_fleet.rollout.kinds.import_module", lambda _: threads.add(threading.current_thread()))
    assert await cluster.start() == ""
    assert threads
    assert threading.current_thread() not in threads


async def test_a_failed_uncordon_halts_the_rollout_is_reported_everywhere_and_is_retried(cluster):
    (gate := cluster.nodes[3].action.gate).clear()
    command = asyncio.create_task(cluster.start())
    await cluster.until(lambda: "w2" in cluster.log)
    cluster.webhook_is_down = True
    gate.set()
    assert "halted: w2 is still cordoned: failed calling webhook" in await command
    assert "halted: w2 is still cordoned" in await cluster.rollout("resume")
    await cluster.rollout("abort")
    [finding] = cluster.nodes[2].fleet.rollouts.examine()
    assert finding.message.startswith("after a rollout, w2 is still cordoned")
    cluster.webhook_is_down = False
    await cluster.until(lambda: not cluster.cordoned and not cluster.findings())


@pytest.mark.parametrize("command", ["abort", "resume --skip w1"])
async def test_abort_and_skip_end_the_wait_for_a_worker_that_is_lost_in_its_turn(cluster, command):
    cluster.nodes[2].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await cluster.nodes[2].stop()
    assert "To go on without it: kairos rollout resume --skip w1" in await cluster.rollout("status")
    await cluster.rollout(*command.split())
    await cluster.until(lambda: not cluster.cordoned)
    assert await cluster.start(3) == ""
    assert cluster.versions() == [3, 3, 1, 3]


async def test_a_worker_that_finishes_its_change_after_an_abort_stays_cordoned_until_then(cluster):
    (gate := cluster.nodes[2].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await cluster.rollout("abort")
    assert "still finishing: w1" in await cluster.rollout("status")
    await cluster.until(lambda: not any(state_of(node).turn for node in cluster.nodes))
    assert cluster.cordoned == {"w1"}
    gate.set()
    await cluster.until(lambda: not cluster.cordoned)
    assert cluster.versions() == [2, 2, 2, 1]


@pytest.mark.parametrize("at", [1, 2], ids=["master", "worker"])
async def test_a_machine_whose_change_hangs_goes_back_when_it_is_skipped(cluster, at):
    name = cluster.nodes[at].me.name
    cluster.nodes[at].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: name in cluster.log)
    assert "The rollout is complete" in await cluster.rollout("resume", "--skip", name)
    assert f"{name} back" in cluster.log
    assert (cluster.versions().count(2), cluster.cordoned) == (3, set())


@pytest.fixture
async def stuck(monkeypatch):
    """A function that blocks in a thread, and so does not end when it is cancelled. It counts its calls."""
    monkeypatch.setattr(driver, "STOP_TIMEOUT", 0.01)
    release = threading.Event()

    async def block(*_):
        block.calls += 1
        await finish_in_thread(release.wait)

    block.calls = 0
    yield block
    release.set()


@pytest.mark.parametrize("step", ["prepare", "backup", "drain"])
async def test_an_abort_ends_a_step_that_cannot_be_cancelled(cluster, stuck, step):
    with pytest.MonkeyPatch.context() as patch:
        for node in cluster.nodes[:2]:
            patch.setattr(
                *{"prepare": (node.action, "prepare"), "backup": (node.backups, "create")}.get(
                    step, (cluster, "drain_labelled")
                ),
                stuck,
            )
        await cluster.start(wait=False, needs_backup=step == "backup")
        await cluster.until(lambda: stuck.calls)
        await cluster.rollout("abort")
    assert await cluster.start(3) == ""


async def test_a_master_whose_change_never_ends_goes_back_and_halts_the_rollout(cluster, stuck, monkeypatch):
    monkeypatch.setitem(driver.STEP_TIMEOUTS, Work.APPLY, 0.05)
    cluster.nodes[0].action.apply = stuck
    assert "halted: m1: the step apply has not ended" in await cluster.start()
    assert cluster.log == ["m1 back"]


async def test_an_offline_master_halts_the_rollout_and_only_workers_can_go_on_without_it(cluster, monkeypatch):
    monkeypatch.setattr(driver, "MASTER_TIMEOUT", 0.05)
    await cluster.nodes[1].stop()
    assert "halted: m2: this master has been offline or not ready" in await cluster.start()
    [advice] = re.findall("workers: kairos rollout (.*)", await cluster.rollout("resume", "--skip", "m2"))
    assert "The rollout is complete" in await cluster.rollout(*advice.split())
    assert cluster.log == ["w1", "w2"]


async def test_an_abort_ends_and_uncordons_the_turn_of_a_master_that_is_lost(cluster):
    cluster.nodes[1].action.gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "m2" in cluster.log)
    await cluster.nodes[1].stop()
    await cluster.rollout("abort")
    assert cluster.status() == "aborted"
    await cluster.until(lambda: not cluster.cordoned)


async def test_a_command_says_what_it_waits_for_and_gives_up_if_no_master_runs(cluster, monkeypatch, capsys):
    monkeypatch.setattr("kairos_fleet.rollout.client.REMINDER", 0)
    monkeypatch.setattr("kairos_fleet.rollout.client.LONGEST_STANDSTILL", 0.2)
    for node in cluster.nodes[:2]:
        await node.stop()
    assert "no progress for 0 min: waiting for a master that is offline" in await cluster.start()
    assert "Still waiting for a master that is offline" in capsys.readouterr().err


async def test_the_only_node_is_not_drained(cluster):
    cluster.network.elect(cluster.nodes[0])
    for node in cluster.nodes[1:]:
        await node.stop()
    cluster.blocked = "m1"
    assert await cluster.start() == ""
    assert cluster.log == ["m1"]


def pod(name, controller="", *, scratch=False, phase="Running", **metadata):
    owners = [{"kind": controller, "controller": True}] if controller else [{"kind": "ConfigMap"}]
    return {
        "metadata": {"namespace": "default", "name": name, "ownerReferences": owners, **metadata},
        "spec": {"volumes": [{"emptyDir": {}}]} if scratch else {},
        "status": {"phase": phase},
    }


async def drain_plan(cluster, directory, capsys, pods, nodes=("m1", "w1")):
    """Return the output of a dry run that drains w1, on masters whose kubectl lists these pods and nodes."""
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    (directory / "nodes").write_text(json.dumps({"items": [{"metadata": {"name": n}, "status": ready} for n in nodes]}))
    (directory / "pods").write_text(json.dumps({"items": pods}))
    for node in cluster.nodes[:2]:
        node.engine.drainer = lambda: asyncio.sleep(0, Kubectl(("sh", "-c", 'cat "$0/$2"', str(directory))))

    def command():
        client = RolloutClient(cluster)
        machines = [client.find("w1")]
        client.start(
            Proposal(kind="restart", title="Reboot", machines=machines, drained=machines), Options(dry_run=True)
        )

    await asyncio.to_thread(command)
    return capsys.readouterr().out


async def test_the_plan_names_only_the_pods_that_lose_something_in_a_drain(cluster, tmp_path, capsys):
    pods = [
        pod("shell"),
        pod("cache", "ReplicaSet", scratch=True),
        pod("web", "ReplicaSet"),
        pod("logs", "DaemonSet", scratch=True),
        pod("finished", phase="Succeeded"),
        pod("static", annotations={"kubernetes.io/config.mirror": "1"}),
    ]
    assert (await drain_plan(cluster, tmp_path, capsys, pods)).splitlines()[1:-2] == [
        "The drains permanently delete:",
        "  w1: the emptyDir data of the pod default/cache",
        "  w1: the pod default/shell, which has no controller",
    ]
    assert "These nodes have none now" in await drain_plan(cluster, tmp_path, capsys, pods[2:])
    assert "The only node is not drained" in await drain_plan(cluster, tmp_path, capsys, pods, nodes=["w1"])


async def test_the_plan_is_short_and_has_a_general_warning_if_no_master_can_list_pods(cluster, tmp_path, capsys):
    many = await drain_plan(cluster, tmp_path, capsys, [pod(f"shell-{at}\x1b") for at in range(500)])
    assert ("and 480 more pods" in many, "\x1b" in many, len(many.splitlines())) == (True, False, 25)
    assert cordons.general_warning() in await drain_plan(cluster, tmp_path, capsys, [{"metadata": 1}])
    for node in cluster.nodes[:2]:
        del node.fleet.handlers[cordons.REQUEST]  # as in version 0.2.0
    assert cordons.general_warning() in await drain_plan(cluster, tmp_path, capsys, [pod("shell")])
