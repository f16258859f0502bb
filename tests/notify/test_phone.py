"""Reads the messages of real agents as their owner does, in virtual time."""

import asyncio
import json
import re
import time

import pytest

from tests.notify.slow_ntfy import SlowNtfy
from tests.notify.test_clusters import Story

pytestmark = [pytest.mark.timeout(900), pytest.mark.thorough]

CHATS = {
    "slack": ("/services/T0/B0/x", "text"),
    "discord": ("/api/webhooks/1/x", "content"),
    "telegram": ("/bot1:x/sendMessage?chat_id=42", "text"),
    "gotify": ("/message?token=x", "message"),
}


async def setup(lab):
    story = await Story.begin(lab)
    server = story.webhook
    for name, (path, field) in CHATS.items():
        assert f"the destination {name}." in await story.kairos("notify", "add", server.url + path)
        assert "This is a test" in server.messages()[-1][field]

    server.answer(200, body="OK (not found)")
    refused = await story.world.terminal.attempt("notify", "add", f"{server.url}/check", "--format", "heartbeat")
    assert (refused.code, "it knows no check with this URL" in refused.text) == (1, True)

    server.answer(200, body=json.dumps({"id": "a", "sequence_id": "a", "limits": {"messages": 250}}))
    added = await story.world.terminal.attempt("notify", "add", f"{server.url}/topic", "--silence-after", "10m")
    assert added.code == 0
    assert "silent for 31 min" in added.text
    assert "allows 250 messages a day" in added.text
    assert server.requests()[-1].headers["x-delay"] == "1844s"


def test_the_setup_recognizes_chats_refuses_an_unknown_check_and_keeps_to_the_quota(runner):
    runner.run(setup)


async def effects(lab):
    story = await Story.begin(lab, workers=2)
    master, worker, lost = story.hosts
    pod = {"metadata": {"name": "db"}, "spec": {"nodeName": lost.name, "containers": [{"name": "a", "image": "a"}]}}
    await story.world.api.ask("POST", "/api/v1/namespaces/default/pods", {"apiVersion": "v1", "kind": "Pod", **pod})
    rule = {"key": "kubernetes.io/hostname", "operator": "In", "values": [lost.name]}
    spec = {
        "claimRef": {"namespace": "default", "name": "data"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [rule]}]}},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": spec}
    await story.world.api.ask("POST", "/api/v1/persistentvolumes", volume)
    await master.machine.link.block([story.webhook.machine.link.host])
    await lost.power_off()
    first, *_ = await story.news(6)
    assert first["sender"] == worker.name
    assert "min).\nStopped: default/db\nVolumes offline: default/data\nTo fix it: " in first["text"], first

    for host in (master, worker):
        await host.restart_agent()
    await lost.power_on()
    texts = [each["text"] for each in await story.news(11)]
    assert re.search(rf"{lost.name} answers again.*\nThe problem lasted [5-8] min", "\n".join(texts)), texts


def test_a_worker_says_what_has_stopped_and_after_a_restart_how_long_it_lasted(runner):
    runner.run(effects)


async def switch_reboots(lab):
    story = await Story.begin(lab, workers=2)
    await story.none(1.5)
    for seconds in (162, 192):
        for host in story.hosts:
            await host.machine.link.down()
        await asyncio.sleep(seconds)
        for host in story.hosts:
            await host.machine.link.up()
        await asyncio.sleep(90)
        late = await story.news(11)
        assert all(each["event"] == "resolved" for each in late), late
    assert re.search(r"lasted \d min, and ended at \d\d:\d\d UTC \(\d+ min ago\)", late[0]["text"]), late


def test_the_reboot_of_a_switch_gives_no_alarm_afterwards_but_a_message_with_its_time(runner):
    runner.run(switch_reboots)


async def signs_of_life(lab):
    story = await Story.begin(lab, workers=2)
    ntfy = await SlowNtfy.start(story.webhook.machine)
    await story.kairos("notify", "add", f"{ntfy.url}/topic", "--silence-after", "16s")
    await asyncio.sleep(240)
    recent = [source for at, source, _ in ntfy.requests() if at > time.time() - 180]
    assert (len(set(recent)), 20 <= len(recent) <= 30) == (1, True), recent

    for outage in range(1, 3):
        await ntfy.machine.link.down()
        await asyncio.sleep(70 * outage)
        await ntfy.machine.link.up()
        await asyncio.sleep(150)
        steps = [what for _, _, what in ntfy.requests() if what in ("delete", "kairos: the cluster is back")]
        assert steps == ["delete", "kairos: the cluster is back"] * outage


def test_one_of_three_senders_beats_and_one_says_that_the_cluster_is_back(runner):
    runner.run(signs_of_life)
