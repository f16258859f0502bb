"""Counts the messages of real agents in virtual time."""

import asyncio
import json
from pathlib import Path

from kairos_testing.lifecycle import membership
from kairos_testing.lifecycle.runner import form_cluster, play_move
from kairos_testing.lifecycle.sequence import Move
from kairos_testing.lifecycle.virtual import new_world
from kairos_testing.webhook import Webhook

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

    async def news(self, minutes):
        """Wait, and return the new messages."""
        await asyncio.sleep(minutes * MINUTE)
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
    assert first["title"].startswith(f"kairos: {master.name} does not answer, so the cluster has no master")
    assert "To fix it: " in first["text"]
    assert (second["event"], second["title"]) == ("resolved", f"kairos: {master.name} answers again")
    assert story.files_with_secrets() == []


def test_the_worker_reports_the_loss_of_the_only_master_which_repeats_nothing_on_its_return(runner):
    runner.run(only_master)
