"""Counts the messages of real agents in virtual time."""

import asyncio
import json
import time
from pathlib import Path

import pytest

from kairos_testing.agents import CONFIG
from kairos_testing.kubernetes.ingress import ingress_object
from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.runner import form_cluster, play_move
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.virtual import new_world
from kairos_testing.webhook import Webhook

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(900)]

MINUTE = 60
DAY = 86400
SECRETS = ("s3cr3t-path", "s3cr3t-password", "s3cr3t-token")


class Story:
    """A cluster with a webhook."""

    @classmethod
    async def begin(cls, lab, *, workers=1, moves=()):
        self = cls()
        self.world = world = await new_world(lab, 1, is_verbose=False)
        self.kairos = world.terminal.run
        self.webhook = await Webhook.start(await lab.add("outside"))
        self.url = f"{self.webhook.url.replace('//', f'//user:{SECRETS[1]}@')}/{SECRETS[0]}?auth={SECRETS[2]}"
        self._read = 0
        await form_cluster(world)
        await membership.ensure_workers(world, workers)
        await self.play(*moves)
        self.hosts = list(world.hosts.values())
        await self.kairos("notify", "add", self.url, "--format", "json")
        assert [each["event"] for each in await self.news(0)] == ["test"]
        return self

    async def play(self, *names):
        for name in names:
            await play_move(self.world, Move(name, 1))

    async def wait(self, seconds):
        """Let time pass. After the machines have noticed a change, most of it is skipped, which saves CPU time."""
        end = time.monotonic() + seconds
        await asyncio.sleep(min(seconds, 15))
        while (left := end - time.monotonic()) > 0:
            await self.world.lab.skip(min(left, 14))
            await asyncio.sleep(1)

    async def news(self, minutes):
        """Wait, and return the new messages."""
        await self.wait(minutes * MINUTE)
        messages = self.webhook.messages()[self._read :]
        self._read += len(messages)
        return messages

    async def one(self, minutes):
        """Wait, and return the only new message."""
        messages = await self.news(minutes)
        assert len(messages) == 1, json.dumps(messages, indent=1)
        return messages[0]

    async def none(self, minutes):
        messages = await self.news(minutes)
        assert not messages, json.dumps(messages, indent=1)

    async def cut_power(self, host, *, off=4, on=8):
        """Require exactly two messages for a power cut and its end, and return them."""
        await host.power_off()
        first = await self.one(off)
        await host.power_on()
        second = await self.one(on)
        assert states(first)[0] == ("machine-offline", host.name, "open")
        assert states(second) == [(code, subject, "resolved") for code, subject, _ in states(first)]
        return first, second

    async def findings(self, host=None):
        found = await (host or self.world.laptop).get("doctor")
        return {each["code"]: each for each in found if each["check"] == "notifications"}

    async def senders(self):
        [destination] = (await self.world.laptop.get("notify"))["destinations"]
        return [each["name"] for each in destination["senders"]]

    def files_with_secrets(self):
        """Return the files on all disks, and the logs, that have a part of the URL."""
        paths = (path for host in self.world.every_host for path in Path(host.machine.directory).rglob("*"))
        forms = [form for each in SECRETS for form in (each.encode(), each.encode().hex().encode())]
        return [str(path) for path in paths if path.is_file() and any(each in path.read_bytes() for each in forms)]


def states(message):
    return [(each["code"], each["subject"], each["state"]) for each in message["problems"]]


async def only_master(lab):
    story = await Story.begin(lab)
    master, worker = story.hosts
    first, second = await story.cut_power(master)
    assert (first["event"], first["sender"]) == ("problem", worker.name)
    assert first["title"] == f"kairos: {master.name} does not answer"
    assert "\nThe cluster has no master" in first["text"]
    assert "To fix it: " in first["text"]
    assert (second["event"], second["title"]) == ("resolved", f"kairos: {master.name} answers again")
    assert story.files_with_secrets() == []


def test_the_worker_reports_the_loss_of_the_only_master_which_repeats_nothing_on_its_return(runner):
    runner.run(only_master)


async def three_masters(lab):
    story = await Story.begin(lab, moves=("grow", "image-push", "volume-backup"))
    assert await story.senders() == [host.name for host in story.hosts]
    for host in story.hosts:
        first, _ = await story.cut_power(host, off=8, on=9)
        assert first["sender"] == next(each.name for each in story.hosts if each is not host)
    await story.none(16)


@pytest.mark.thorough
def test_the_power_cut_of_each_of_three_masters_gives_two_messages(runner):
    runner.run(three_masters)


async def second_faults(lab):
    story = await Story.begin(lab, workers=2)
    _, other, lost = story.hosts
    await lost.power_off()
    await story.one(6)
    await story.kairos("notify", "mute", lost.name)
    path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
    await story.world.api.ask("POST", path, ingress_object("shop", "shop.kairos"))
    assert states(await story.one(19)) == [("application-outage", "shop.kairos", "open")]
    await other.fill_disk()
    await story.wait(2 * MINUTE)
    findings = (await story.world.laptop.get("status"))["findings"]
    assert ("machine-reports-problem", other.name) in [(each["code"], each["subject"]) for each in findings]
    codes = {code for each in await story.news(4) for code, _, _ in states(each)}
    assert "disk-nearly-full" in codes
    assert "machine-reports-problem" not in codes


@pytest.mark.thorough
def test_a_lost_and_muted_worker_hides_neither_an_outage_nor_the_disk_of_another_worker(runner):
    runner.run(second_faults)


async def lost_quorum(lab):
    story = await Story.begin(lab, moves=("grow",))
    first, second, _ = await story.world.masters()
    await first.power_off()
    await story.one(4)
    await second.power_off()
    rows = [row for each in await story.news(5) for row in each["problems"]]
    [text] = [row["text"] for row in rows if (row["code"], row["subject"]) == ("machine-offline", second.name)]
    assert "the cluster has no master" in text


@pytest.mark.thorough
def test_the_loss_of_the_second_of_three_masters_says_that_the_cluster_has_stopped(runner):
    runner.run(lost_quorum)


async def long_power_cut(story, lost):
    """Switch all machines off until their ledger entries have expired, and require a message about the one left off."""
    hosts = (story.world.laptop, *story.hosts)
    await story.wait(3 * MINUTE)
    for host in hosts:
        await host.power_off()
    await story.world.lab.skip(1.25 * DAY)
    for host in hosts:
        if host is not lost:
            await host.power_on()
    assert states(await story.one(6))[0] == ("machine-offline", lost.name, "open")
    summary = (await story.world.laptop.get("status"))["verdict"]
    assert summary["message"].startswith(f"{lost.name} does not answer"), summary
    return summary


async def worker_stays_off(lab):
    story = await Story.begin(lab, workers=2)
    lost = story.hosts[2]
    [advice] = (await long_power_cut(story, lost))["commands"]
    await story.kairos(*advice.split()[1:], "--yes")
    assert ("machine-offline", lost.name, "resolved") in states(await story.one(7))
    assert "all 2 machines are ready" in await story.kairos("status")


async def master_stays_off(lab):
    story = await Story.begin(lab, workers=2)
    lost = story.hosts[0]
    assert (await long_power_cut(story, lost))["commands"] == ["kairos restore"]
    await lost.power_on()
    assert ("machine-offline", lost.name, "resolved") in states(await story.one(9))


@pytest.mark.thorough
@pytest.mark.parametrize("story", [worker_stays_off, master_stays_off])
def test_a_machine_that_stays_off_after_a_long_power_cut_is_expected_until_it_is_back_or_removed(runner, story):
    runner.run(story)


async def planned_work(lab):
    story = await Story.begin(lab)
    master, worker = story.hosts
    await story.play("apply", "upgrade-kubernetes")
    await story.kairos("restart", "--yes", master.name, worker.name)
    await story.none(3)
    for host in story.hosts:
        await host.power_off()
        await story.wait(80)
        await host.power_on()
        await story.none(3)
    await story.play("restore-in-place")

    # In a planned reboot, the machine goes down as soon as it is drained.
    restart, _ = await story.world.terminal.start("restart", "--yes", worker.name)
    while '"maintenance"' not in json.dumps(await master.get("ledger")):  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    await worker.power_off()
    await restart.kill()
    await story.none(12)
    overrun = await story.news(6)
    assert ("machine-offline", worker.name, "open") in [row for each in overrun for row in states(each)]


@pytest.mark.thorough
def test_rollouts_a_restore_and_short_outages_give_no_message_until_a_reboot_overruns(runner):
    runner.run(planned_work)


async def partitions(lab):
    story = await Story.begin(lab, workers=2)
    first, second, third = story.hosts
    others = [story.world.laptop.machine, first.machine, second.machine]
    await lab.partition([third.machine], others)
    messages = {each["sender"]: each for each in await story.news(5)}
    assert states(messages[third.name]) == [("cut-off", third.name, "open")]
    assert states(messages[first.name]) == [("machine-offline", third.name, "open")]
    assert "which reaches 2 of 3 machines" in messages[first.name]["text"]
    assert len(story.webhook.messages()) == 3
    await lab.heal()
    ended = [("cut-off", third.name, "resolved"), ("machine-offline", third.name, "resolved")]
    assert states(await story.one(9)) == ended

    # The first sender stops just before its message is due, and continues with an outdated record.
    first.machine.set_clock_error(30 * MINUTE)
    assert states(await story.one(4)) == [("clock-skew", "", "open")]
    for stop, host in ((first.machine.freeze, second), (first.machine.suspend, third)):
        await host.power_off()
        await story.wait(110)
        await stop()
        before = [row for each in await story.news(5) for row in states(each)]
        await first.machine.resume()
        await host.power_on()
        after = [row for each in await story.news(18) for row in states(each)]
        assert before
        assert sorted(after) == sorted((code, subject, "resolved") for code, subject, _ in before), (before, after)


@pytest.mark.thorough
def test_each_side_of_a_partition_reports_once_and_a_stopped_sender_with_a_wrong_clock_repeats_nothing(runner):
    runner.run(partitions)


async def bad_destination(lab):
    story = await Story.begin(lab, workers=2)
    first, second, third = story.hosts
    webhook = story.webhook
    await story.kairos("notify", "add", (other := await Webhook.start(webhook.machine, 8100)).url, "--format", "json")

    webhook.answer(0)
    await third.power_off()
    await story.none(5)
    assert [each["event"] for each in other.messages()] == ["test", "problem"]
    assert "did not answer in time" in (await story.findings())["notify-failing"]["message"]
    webhook.answer(307, {"Location": f"{other.url}/moved"})
    await story.none(6)
    assert "redirects" in (await story.findings(second))["notify-failing"]["message"]
    assert not any(each.target == "/moved" for each in other.requests())

    webhook.answer(429, {"Retry-After": "600"})
    while webhook.requests()[-1].status != 429:
        await lab.pass_time(10, jump=10)
    webhook.answer(200)
    assert states(await story.one(14)) == [("machine-offline", third.name, "open")]
    refused, delivered = webhook.requests()[-2:]
    assert (refused.status, delivered.time - refused.time > 598) == (429, True), webhook.requests()
    assert await story.findings() == {}

    await first.machine.link.block([webhook.machine.link.host])
    await third.power_on()
    assert (await story.one(9))["sender"] == second.name
    assert story.files_with_secrets() == []


@pytest.mark.thorough
def test_a_slow_redirecting_or_busy_destination_is_a_finding_and_gets_the_message_once_in_the_end(runner):
    runner.run(bad_destination)


async def changing_senders(lab):
    story = await Story.begin(lab)
    world = story.world
    master, worker = story.hosts
    new = await membership.new_host(world)
    await membership.install(world, new)
    await story.none(2)
    assert await story.senders() == [master.name, worker.name]
    await story.kairos("cluster", "move-master", new.name, "--yes")
    await story.none(2)
    assert await story.senders() == [master.name, worker.name, new.name]

    assert "knows the URL of the destination webhook" in await story.kairos("revoke", worker.name, "--yes")
    await story.kairos("rotate", "--yes")
    await story.none(4)
    await membership.forget(world, worker)
    assert await story.senders() == [master.name, new.name]

    await master.power_off()
    await new.restart_agent()  # its key must be on its own disk now
    lost = await story.one(5)
    assert states(lost)[0] == ("machine-offline", master.name, "open"), lost
    await lab.pass_time(DAY + 3600, jump=DAY / 4)
    reminder = await story.one(13)
    assert ("machine-offline", master.name, "ongoing") in states(reminder), reminder
    assert (master.name, "silent") in [(each["name"], each["state"]) for each in await new.get("machines")]
    await story.kairos("node", "remove", master.name, "--yes")
    ended = await story.one(7)
    assert f"{master.name} was removed from the cluster" in ended["text"], ended
    assert story.files_with_secrets() == []


@pytest.mark.thorough
def test_a_new_master_gets_the_url_and_a_machine_that_is_off_for_a_day_stays_a_problem_until_its_removal(runner):
    runner.run(changing_senders)


async def lost_master(lab):
    story = await Story.begin(lab, moves=("backup",))
    world = story.world
    master, worker = story.hosts
    await master.destroy()
    await story.one(4)
    new = await membership.new_host(world)
    await membership.install(world, new)
    await story.kairos("restore", "--to", new.name, "--yes")
    await story.kairos("node", "remove", master.name, "--yes")
    assert states(await story.one(8))[0] == ("machine-offline", master.name, "resolved")
    assert await story.senders() == [worker.name, new.name]

    key = {"KAIROS_OPERATOR_KEY": "/root/new.key"}
    public = (await new.machine.run("kairos", "operator", "create", env=key)).stdout.split()[-1]
    for host in (new, worker):
        file = host.machine.path(CONFIG)
        file.write_text(file.read_text().replace("p2p:\n", f"p2p:\n  operator: {public}\n"))
        await host.restart_agent()
        await asyncio.sleep(30)
    await new.machine.run("kairos", "operator", "adopt", "--yes", env=key, timeout=120)
    first, _ = await story.cut_power(worker)
    assert first["sender"] == new.name
    await new.machine.run("kairos", "notify", "add", story.url, "--format", "json", "--name", "webhook", env=key)
    assert (await story.one(1))["event"] == "test"
    assert len((await new.get("notify"))["in_use"]) == 1


@pytest.mark.thorough
def test_messages_continue_after_a_restore_on_a_new_machine_and_with_a_new_operator_key(runner):
    runner.run(lost_master)


async def one_sender(lab):
    from kairos_testing.virtual.activity import Activity

    story = await Story.begin(lab)
    world = story.world
    master, worker = story.hosts
    await membership.remove(world, worker)
    await story.kairos("notify", "add", f"{story.webhook.url}/beat", "--format", "heartbeat")
    await world.laptop.power_off()
    await asyncio.sleep(150)  # the node saves the list of members
    assert await story.findings(master) == {}
    activity = Activity(master.machine)
    before = len(story.webhook.requests())
    await asyncio.sleep(302)  # without skips, after which the node would renew its entries
    assert [(each.method, each.target) for each in story.webhook.requests()[before:]] == [("GET", "/beat")]
    assert activity.written() == [], activity.written()
    assert not any(each in line for line in activity.programs() for each in (*SECRETS, "/beat"))
    await world.laptop.power_on()
    await asyncio.sleep(10)

    # This agent refuses the plugin's requests.
    old = await membership.new_host(world)
    await membership.install(world, old)
    file = old.machine.path(CONFIG)
    file.write_text(file.read_text().replace("  plugins:\n", "  plugins:\n    disabled: [notify]\n"))
    await old.restart_agent()
    await asyncio.sleep(20)
    assert "One machine can send" in await story.kairos("notify", "add", story.url, "--format", "json")
    await story.kairos("notify", "remove", "heartbeat")
    await story.kairos("notify", "mute", "notify-few-senders")
    await story.one(0)

    # A worker that is no sender reports a problem that only it can see.
    new = await membership.new_host(world)
    await membership.install(world, new)
    new.machine.set_clock_error(7200)
    assert [(each["code"], each["machine"]) for each in (await story.one(6))["problems"]] == [("clock-skew", new.name)]
    await master.restart_agent()
    await story.none(4)
    await story.kairos("notify", "remove", "webhook")
    await asyncio.sleep(5)
    assert [bucket for bucket, entries in (await master.get("ledger")).items() if "notify" in bucket and entries] == []


@pytest.mark.thorough
def test_one_machine_beats_without_writes_and_sends_for_workers_that_lack_the_plugin_or_were_added_later(runner):
    runner.run(one_sender)
