"""The queue and the pauses that both writers of the outside copy use."""

import asyncio

import pytest

from kairos_core import ClusterInfo, Member, PeerId, SecretStr
from kairos_sdk.errors import OperationError, OutageError
from kairos_sdk.offsite.writer_queue import MEETING_TIME, WriterQueue
from kairos_sdk.offsite_settings import OffsiteSettings
from kairos_testing.jobs import FakeJobHost

OTHER = PeerId(b"o" * 32)
WORKER = PeerId(b"w" * 32)


@pytest.fixture
def host(tmp_path):
    host = FakeJobHost(tmp_path)
    host.others = [Member(peer, "other", "kairos", alive=True) for peer in (OTHER, WORKER)]
    host.cluster = ClusterInfo(id="one", generation=0, masters=frozenset({host.me.peer, OTHER}))
    return host


def queue_of(host, destination="s3://bucket/home"):
    settings = OffsiteSettings(destination=destination, salt="00" * 16, index_key=SecretStr("00" * 32))
    return WriterQueue(host, "copy", settings, longest_pause=900)


def test_the_pause_doubles_up_to_its_limit_and_stays_short_in_an_outage(host):
    queue = queue_of(host)
    assert [queue.fail(OperationError("denied")) for _ in range(8)] == [15, 30, 60, 120, 240, 480, 900, 900]
    assert [queue.fail(OutageError("no route")) for _ in range(2)] == [120, 120]
    assert queue.fail() == 240
    queue.note_success()
    assert queue.fail(OutageError("no route")) == 15


def test_a_failure_hands_the_bucket_to_another_master_and_never_to_a_worker(host):
    queue = queue_of(host)
    host.topics["copy"] = {OTHER: dict(queue.entry), WORKER: {**queue.entry, "position": -9}}
    queue.begin()
    assert queue.writer() == host.me.peer
    queue.fail()
    queue.publish({"error": "denied", "position": -5})
    assert queue.writer() == OTHER
    assert host.topics["copy"][host.me.peer] == {**host.topics["copy"][OTHER], "error": "denied", "position": 1}


def test_a_worker_writes_to_its_directory_but_not_to_a_bucket(host):
    host.cluster = ClusterInfo(id="one", generation=0, masters=frozenset({OTHER}))
    assert queue_of(host, "/mnt/nas").writer() == host.me.peer
    assert queue_of(host).writer() is None


def test_the_entry_continues_after_a_restart_unless_the_settings_have_changed(host):
    queue_of(host).publish({"complete": 5})
    assert queue_of(host).entry["complete"] == 5
    assert queue_of(host, "s3://bucket/new").entry.keys() == {"setup", "since"}


async def test_a_master_that_starts_waits_for_the_others(host):
    host.others = [Member(OTHER, "other", "kairos", alive=False)]
    queue = queue_of(host)
    host.topics["copy"] = {OTHER: dict(queue.entry)}
    waiting = asyncio.ensure_future(queue.wait_for_others())
    for _ in range(10):
        await asyncio.sleep(0)
    assert not waiting.done()
    host.others = [Member(OTHER, "other", "kairos", alive=True)]
    host.wake()
    await asyncio.wait_for(waiting, MEETING_TIME / 2)


async def test_a_master_waits_before_a_run_if_the_entry_of_another_has_expired(host):
    queue = queue_of(host)
    waiting = asyncio.ensure_future(queue.wait_for_entries())
    for _ in range(10):
        await asyncio.sleep(0)
    assert not waiting.done()
    host.topics["copy"] = {OTHER: {**queue.entry, "position": -1}}
    host.wake()
    assert await asyncio.wait_for(waiting, MEETING_TIME / 2)
    assert queue.writer() == OTHER
    assert not await queue.wait_for_entries()


async def test_a_master_that_stays_away_delays_only_one_run_and_never_one_to_a_directory(host, monkeypatch):
    monkeypatch.setattr("kairos_sdk.offsite.writer_queue.MEETING_TIME", 0)
    queue = queue_of(host)
    assert [await queue.wait_for_entries() for _ in range(2)] == [True, False]
    assert not await queue_of(host, "/mnt/nas").wait_for_entries()
