"""The refusals of a backup test, and how it reads an API server."""

import asyncio
from pathlib import Path

import pytest
from kairos_fleet.backup_test import master
from kairos_fleet.backup_test.reading import Refusal, read_everything

from kairos_sdk.errors import OperationError


def server(**answers):
    listed = {"resources": [{"name": name, "verbs": ["list", "watch"]} for name in ("secrets", "secrets/status")]}
    pages = {
        "/api/v1": listed,
        "/apis": {"groups": [{"name": "metrics", "versions": [{"groupVersion": "metrics/v1"}]}]},
        "/apis/metrics/v1": Refusal(503, "unavailable"),
        "/api/v1/secrets?limit=50&continue=": {"items": [{}, {}], "metadata": {"continue": "more"}},
        "/api/v1/secrets?limit=50&continue=more": answers.get("last", {"items": [{}]}),
    }

    def get(path):
        if isinstance(pages[path], Refusal):
            raise pages[path]
        return pages[path]

    return get


def test_all_pages_are_read_and_a_group_that_a_pod_serves_is_named():
    assert read_everything(server()) == {"counts": {"secrets": 3}, "skipped": ["metrics"]}


def test_one_unreadable_page_fails_the_test():
    with pytest.raises(OperationError, match="cannot read the secrets: no key"):
        read_everything(server(last=Refusal(500, '{"message": "no key"}')))


@pytest.mark.parametrize(("memory", "disk", "words"), [(10**8, 10**12, "of memory"), (10**12, 10**9, "on the disk")])
def test_a_test_is_refused_where_memory_or_disk_is_short(monkeypatch, memory, disk, words):
    monkeypatch.setattr(master, "available_memory", lambda: memory)
    monkeypatch.setattr(master, "spare_space", lambda *_: disk)
    with pytest.raises(OperationError, match=words):
        master.require_resources(Path(), 10**9)


async def test_an_engine_without_the_ability_refuses(network, tmp_path):
    (boss,) = await network.with_master()
    with pytest.raises(OperationError, match="engine cannot test backups"):
        await master.run_backup_test(boss.fleet, tmp_path / "file", "key", tmp_path / "data")


async def test_a_test_waits_for_memory_before_it_decrypts_the_backup(network, tmp_path, monkeypatch):
    (boss,) = await network.with_master()
    monkeypatch.setattr(boss.fleet.host.engine, "backup_test", object)
    monkeypatch.setattr("kairos_sdk.host.heavy_work.available_memory", lambda: 250_000_000)
    test = asyncio.create_task(master.run_backup_test(boss.fleet, tmp_path / "file", "key", tmp_path / "data"))
    await asyncio.sleep(0)
    state = await boss.fleet.blobs.downloads_of(boss.fleet.host.me.peer)
    test.cancel()
    await asyncio.wait([test])
    assert state.message == "waiting for memory: 250.0 MB available, 600.0 MB needed"
    assert not (tmp_path / "data").exists()
