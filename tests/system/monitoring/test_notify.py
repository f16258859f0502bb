"""Notifications reach the real ntfy."""

import asyncio
import json
import tarfile
from base64 import b64encode
from dataclasses import asdict
from urllib.parse import quote

import pytest
from kairos_notify import http_child
from kairos_notify.decisions import Update
from kairos_notify.destinations import Destination, Format
from kairos_notify.messages import Origin, message_of, request_for
from kairos_notify.problems import read_problem
from kairos_notify.records import Told
from kairos_notify.samples import Sample

from kairos_testing.agents import Agent
from kairos_testing.fleets import KEY_FILE, LabFleet
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.ntfy import Ntfy
from tests.system.doctor.test_doctor_advice import NO_VPN

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

PASSWORD = "s3cr3t/@ä"
LOGIN = f"owner:{PASSWORD}"
TOPIC = "s3cr3t-topic"
WRITE_ONLY = "write-only"
DAILY_LIMIT = 20000

WORKS = "kairos: notifications work"
SILENT = "kairos: the cluster is silent"
BACK = "kairos: the cluster is back"


async def start(lab: Lab) -> tuple[LabFleet, Agent, Ntfy]:
    access = {"auth-default-access": "deny-all", "auth-access": [f"*:{WRITE_ONLY}:write-only"]}
    ntfy = await Ntfy.start(await lab.add("outside"), access | {"visitor-message-daily-limit": DAILY_LIMIT})
    await ntfy.add_user("owner", PASSWORD)
    fleet = await LabFleet.create(lab)
    master = await fleet.add("node-1", vpn=NO_VPN)
    await master.start()
    await fleet.wait_until_ready()
    return fleet, master, ntfy


async def wait_for_titles(ntfy: Ntfy, topic: str, *expected: str) -> None:
    async def look():
        titles = [each["title"] for each in await ntfy.messages(topic, login=LOGIN)]
        if len(titles) < len(expected):
            raise LabError(f"{topic} has only {titles}")
        return titles

    assert await eventually(look, 180) == list(expected)


async def scheduled(ntfy: Ntfy, topic: str) -> list[int]:
    """Return the times of the messages that wait."""
    everything = await ntfy.messages(topic, with_scheduled=True, login=LOGIN)
    delivered = await ntfy.messages(topic, login=LOGIN)
    return [each["time"] for each in everything if each not in delivered]


async def wait_for_codes(fleet: LabFleet, *expected: str) -> None:
    async def look():
        output = await fleet.laptop.machine.run("kairos", "doctor", "--json", check=False)
        codes = [each["code"] for each in json.loads(output.stdout) if each["check"] == "notifications"]
        if codes != list(expected):
            raise LabError(f"the doctor has {codes}")

    await eventually(look, 60)


@pytest.mark.thorough
@pytest.mark.remedy("kairos notify add")
async def test_ntfy_gets_messages_and_reports_the_silence_of_the_whole_cluster(lab: Lab) -> None:
    fleet, master, ntfy = await start(lab)
    login = f"owner:{quote(PASSWORD, safe='')}"
    url = f"{ntfy.url}/{TOPIC}".replace("//", f"//{login}@")
    for each in (url, f"{ntfy.url}/{WRITE_ONLY}"):
        assert "silent for 40 s" in await fleet.kairos("notify", "add", each, "--silence-after", "40s")
    [first] = await scheduled(ntfy, TOPIC)

    async def is_postponed():
        [due] = await scheduled(ntfy, TOPIC)
        if due < first + 55:  # by then, ntfy would have delivered the first one
            raise LabError(f"it is postponed by only {due - first} s")

    await eventually(is_postponed, 180)
    for topic in (TOPIC, WRITE_ONLY):
        await wait_for_titles(ntfy, topic, WORKS)

    await master.machine.power_off()
    for topic in (TOPIC, WRITE_ONLY):
        await wait_for_titles(ntfy, topic, WORKS, SILENT)
    await master.machine.power_on()
    await master.start()
    for topic in (TOPIC, WRITE_ONLY):
        await wait_for_titles(ntfy, topic, WORKS, SILENT, BACK)
    assert "Warning" not in await fleet.kairos("notify", "remove", "ntfy-2")
    assert await scheduled(ntfy, WRITE_ONLY) == []

    await (await fleet.add("node-2", vpn=NO_VPN)).start()
    await wait_for_codes(fleet, "notify-few-senders")
    assert "2 machines can send" in await fleet.kairos("notify", "add", url, "--name", "ntfy")
    await wait_for_codes(fleet)
    await wait_for_titles(ntfy, TOPIC, WORKS, SILENT, BACK, WORKS)
    assert len(await scheduled(ntfy, TOPIC)) == 1

    await master.machine.run("kairos", "doctor", "--bundle", "/run/bundle.tar.gz", check=False, timeout=180)
    with tarfile.open(master.machine.path("/run/bundle.tar.gz")) as bundle:
        files = [bundle.extractfile(each).read() for each in bundle if each.isfile()]
    assert len(files) > 3
    assert not any(b"s3cr3t" in each for each in files)


@pytest.mark.smoke("notify")
async def test_a_url_from_standard_input_is_tested_and_its_removal_cancels_the_scheduled_message(
    lab: Lab, monkeypatch
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    fleet, master, ntfy = await start(lab)
    refusal = await fleet.kairos("notify", "add", f"{ntfy.url}/{TOPIC}", code=1)
    assert "node-1 cannot deliver the test message: it needs another password or token (HTTP 403)" in refusal
    assert "There is no destination" in await fleet.kairos("notify", "list")

    token = b64encode(b"Basic " + b64encode(LOGIN.encode())).decode().rstrip("=")
    fleet.laptop.machine.path("/run/url").write_text(f"{ntfy.url}/{TOPIC}/?auth={token}\r\n")
    environment = {"KAIROS_OPERATOR_KEY": KEY_FILE}
    added = await fleet.laptop.machine.run("sh", "-c", "kairos notify add </run/url", env=environment, timeout=120)
    assert "silent for 40 min" in added.stdout
    await wait_for_titles(ntfy, TOPIC, WORKS)
    assert len(await scheduled(ntfy, TOPIC)) == 1
    listed = await fleet.kairos("notify", "list")
    [row] = json.loads(await fleet.kairos("notify", "list", "--json"))["destinations"]
    assert row["daily_limit"] == DAILY_LIMIT
    assert listed.splitlines()[1].split()[:3] == ["ntfy", "ntfy", "node-1"]

    text = "Größe 🙂 =?UTF-8?B?DQo=?=\r\nX-Email: a" * 200
    update = Update(opened=tuple(Told(read_problem("a", str(each), text, f"{each}{text}")) for each in range(22)))
    origin = Origin(cluster="kairos", sender="node-1", time=0)
    message = message_of(update, Sample(), origin)
    url = f"{ntfy.url}/{WRITE_ONLY}"
    request = request_for(Destination.create("a", Format.NTFY, url, bytes(32)), url, message, origin)
    await master.machine.call(lambda: http_child.perform(asdict(request) | {"wants_body": False}))
    [received] = await ntfy.messages(WRITE_ONLY, login=LOGIN)
    assert (received["title"], received["message"]) == (message.title, message.text)

    ledger = await master.machine.run("kairos", "ledger", "get", "--json")
    logs = await asyncio.to_thread(master.process.log.read_text)
    assert not any(each in refusal + added.stdout + listed + ledger.stdout + logs for each in (TOPIC, token))
    assert "Warning" not in await fleet.kairos("notify", "remove", "ntfy")
    assert await scheduled(ntfy, TOPIC) == []
