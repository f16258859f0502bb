"""The operator's commands that start, pause, abort, undo and watch a rollout."""

import asyncio
import json
import time
from copy import deepcopy
from dataclasses import asdict, replace
from itertools import pairwise
from types import SimpleNamespace

import pytest
from kairos_fleet.cli import rollout as commands
from kairos_fleet.cli.apply import _behind
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient
from kairos_fleet.dashboard_actions import ACTIONS

from kairos_core import Identity, ProtocolError
from kairos_core.trust.signed_orders import sign_order
from kairos_sdk.errors import OperationError
from plugins.fleet.tests.rollout.fake_cluster import state_of, target_of


@pytest.fixture(autouse=True)
def undo_without_files(monkeypatch):
    """The targets of the fake action name no files of settings, so an undo has none to compare."""
    monkeypatch.setattr(commands, "undo_settings", RolloutClient.undo)


async def test_a_machine_that_joins_after_a_rollout_is_undone_gets_the_previous_state(cluster):
    assert await cluster.start() == ""
    assert (cluster.log, cluster.versions(), cluster.cordoned) == (["m1", "m2", "w1", "w2"], [2] * 4, set())
    assert "no rollout is in progress" in await cluster.rollout("abort")
    await cluster.nodes[3].stop()
    assert "not changed yet: w2" in await cluster.rollout("undo", "--yes")
    await cluster.nodes[3].start()
    (await cluster.add("w3")).action.version = 7
    await cluster.until(lambda: cluster.versions() == [1] * 5)


async def test_a_rollout_counts_as_running_only_until_it_halts(cluster):
    rollouts = cluster.nodes[0].fleet.rollouts
    assert not rollouts.is_running("settings")
    worker = cluster.nodes[2].action
    worker.gate.clear()
    worker.error = OperationError("no room")
    command = asyncio.create_task(cluster.start())
    await cluster.until(lambda: "w1" in cluster.log)
    assert (rollouts.is_running("settings"), rollouts.is_running("kubernetes")) == (True, False)
    worker.gate.set()
    assert "halted" in await command
    assert not rollouts.is_running("settings")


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
    await cluster.until(lambda: cluster.rollout_status() == "paused")
    assert "is paused, so nothing was changed" in await cluster.start(3)
    await cluster.rollout("abort")
    for arguments in (["resume"], ["pause", "settings"]):
        assert "is aborted. To start it again: kairos rollout resume settings" in await cluster.rollout(*arguments)
    assert "m1 done - m2 prepared - w1 prepared" in " ".join((await cluster.rollout("status")).split())
    assert "The rollout is complete" in await cluster.rollout("resume", "settings")


async def test_a_halted_rollback_does_not_make_the_failed_change_the_desired_state(cluster):
    cluster.nodes[1].action.error = OperationError("broken")
    assert "m2: broken. The machine has gone back" in await cluster.start()
    cluster.nodes[0].action.error = OperationError("broken too")
    assert "m1: broken too" in await cluster.rollout("undo", "--yes")
    assert await cluster.current_target() == target_of(1)
    assert cluster.findings()[0].remedy.endswith("kairos rollout abort settings")


async def test_an_undo_skips_the_same_machines_and_uses_the_same_canary_as_the_rollout(cluster):
    cluster.nodes[3].action.version, cluster.nodes[3].action.error = 7, OperationError("broken")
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
    assert (cluster.rollout_status(), await cluster.current_target()) == ("aborted", target_of(2))
    assert await asyncio.to_thread(lambda: _behind(RolloutClient(cluster), is_complete=True)) == {"w2"}


async def test_a_rollout_aborted_during_its_last_step_still_counts_as_applied(cluster):
    (gate := cluster.nodes[3].action.gate).clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: "w2" in cluster.log)
    await cluster.rollout("abort")
    gate.set()
    await cluster.until(lambda: cluster.nodes[0].fleet.rollouts.summaries()[0].message.endswith("will change"))
    assert cluster.rollout_status() == "aborted"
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
    assert cluster.rollout_status() == "aborted"


async def test_a_command_fails_if_another_operator_has_started_a_rollout_meanwhile(cluster):
    await cluster.start()
    client = await asyncio.to_thread(RolloutClient, cluster)
    order = (await asyncio.to_thread(client.orders))["settings"]
    await cluster.start(3)
    newest, options = cluster.signed_order(), Options(yes=True)
    proposal = Proposal(kind="settings", title="Set 4", machines=client.machines(), target=target_of(4))
    for call in ((client.amend, order, 1), (client.undo, order, options), (client.start, proposal, options)):
        with pytest.raises(OperationError, match="another operator has just changed the rollout"):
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


async def test_watching_a_rollout_as_json_prints_one_line_for_each_change(cluster, monkeypatch):
    gate, print_json = cluster.nodes[3].action.gate, commands.print_json

    def print_and_continue(value, **options):
        print_json(value, **options)
        cluster.loop.call_soon_threadsafe(gate.set)

    monkeypatch.setattr("kairos_fleet.client.rollouts.print_json", print_and_continue)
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


async def test_a_command_says_what_it_waits_for_and_gives_up_if_no_master_runs(cluster, monkeypatch, capsys):
    monkeypatch.setattr("kairos_app.cli.progress.REMINDER", 0)
    monkeypatch.setattr("kairos_fleet.client.rollouts.LONGEST_STANDSTILL", 0.2)
    for node in cluster.nodes[:2]:
        await node.stop()
    assert "no progress for 0 min: waiting for a master that is offline" in await cluster.start()
    assert "Still waiting for a master that is offline" in capsys.readouterr().err


async def test_a_rollout_continues_after_the_timeout_of_its_command(cluster):
    gate = cluster.nodes[0].action.gate
    gate.clear()
    await cluster.start(wait=False)
    await cluster.until(lambda: cluster.log)
    advice = "It continues. To follow it: kairos rollout status settings --watch"
    assert advice in await cluster.rollout("resume", "--timeout", "0.1s")
    assert advice in await cluster.rollout("status", "--watch", "--timeout=0")
    gate.set()
    assert "The rollout is complete" in await cluster.rollout("status", "settings", "--watch", "--timeout=5m")


async def test_a_command_follows_a_rollout_that_the_agent_omits_for_a_moment(cluster, monkeypatch):
    summaries = RolloutClient.summaries
    gaps = [[], []]

    def with_gaps(client):
        found = summaries(client)
        return gaps.pop() if found and gaps else found

    monkeypatch.setattr(RolloutClient, "summaries", with_gaps)
    assert (await cluster.start(), gaps) == ("", [])


async def test_a_command_blames_another_operator_only_if_the_signed_order_differs(cluster, monkeypatch):
    await cluster.start()
    client = await asyncio.to_thread(RolloutClient, cluster)
    order = client.orders()["settings"]
    with pytest.raises(OperationError, match="another operator has replaced this rollout"):
        await asyncio.to_thread(client.watch, replace(order, id="earlier"))
    monkeypatch.setattr("kairos_fleet.client.rollouts.PATIENCE", -1)
    monkeypatch.setattr(client, "summaries", list)
    with pytest.raises(OperationError, match="no longer in the cluster"):
        await asyncio.to_thread(client.watch, order)


async def test_no_wait_returns_only_when_every_machine_has_the_files(cluster, monkeypatch):
    slow = cluster.nodes[-1]
    is_fetching, has_file = asyncio.Event(), asyncio.Event()
    prepare = slow.action.prepare

    async def fetch(order):
        is_fetching.set()
        await has_file.wait()
        return await prepare(order)

    monkeypatch.setattr(slow.action, "prepare", fetch)
    for node in cluster.nodes:
        node.action.gate.clear()
    command = asyncio.create_task(cluster.start(wait=False, upload=lambda: cluster.nodes[0].peer))
    await is_fetching.wait()
    assert not (await asyncio.wait([command], timeout=0.2))[0]
    has_file.set()
    assert await command == ""
    assert [node.action.version for node in cluster.nodes] == [1] * 4


async def test_no_wait_fails_if_a_machine_cannot_get_the_files(cluster, monkeypatch):
    async def fetch(order):
        raise OperationError("the disk is full")

    monkeypatch.setattr(cluster.nodes[-1].action, "prepare", fetch)
    assert "the disk is full" in await cluster.start(wait=False, upload=lambda: cluster.nodes[0].peer)


async def test_a_corrected_file_replaces_the_halted_rollout_without_a_warning(cluster, capsys):
    cluster.nodes[1].action.error = OperationError("unknown flag")
    error = await cluster.start()
    for advice in (error, cluster.findings()[0].remedy, await cluster.rollout("status")):
        assert advice.index("correct the file and apply it again") < advice.index("rollout resume")
    halted = cluster.nodes[0].fleet.rollouts.activities()
    activities = [asdict(each) | {"machines": list(map(str, each.machines))} for each in halted]
    cluster.status = lambda: {"machines": [], "activities": activities}
    cluster.nodes[1].action.error = None
    capsys.readouterr()
    assert await cluster.start(3) == ""
    printed = capsys.readouterr()
    assert "This replaces the halted rollout 'Set 2'." in printed.out
    assert activities
    assert "Warning" not in printed.err


@pytest.mark.parametrize(("absence", "offers_skip"), [(1e9, False), (0, True)])
async def test_a_reboot_is_called_so_and_skipping_is_offered_only_late(cluster, monkeypatch, absence, offers_skip):
    monkeypatch.setattr("kairos_fleet.client.rollouts.LONG_ABSENCE", absence)
    monkeypatch.setattr("kairos_app.cli.progress.REMINDER", 0)
    cluster.nodes[2].action.gate.clear()
    await cluster.start(kind="restart", target={**target_of(2), "what": "machine"}, wait=False)
    await cluster.until(lambda: "w1" in cluster.log)
    await cluster.nodes[2].stop()
    output = await cluster.rollout("status", "--watch", "--timeout=1s")
    assert "w1: rebooting" in output
    assert "Still rebooting w1" in output
    assert ("--skip w1" in output) == offers_skip
