"""Shared watches, against the fake API server."""

import asyncio
import gc
import time
import weakref

import pytest

from kairos_core import EngineError, Severity
from kairos_core.kubernetes import api_requests
from kairos_core.kubernetes.node_pods import NodePods
from kairos_sdk.kubernetes import client
from kairos_sdk.kubernetes.cache import FAILING_AFTER, MAX_PROBLEMS, Query, cache_of, findings_of
from kairos_testing.jobs import FakeJobHost
from kairos_testing.k3s import lists
from tests.kubernetes.fake_cluster import fake_cluster, pod, template, until

SIZES = Query("ConfigMap", lambda item: int(item["data"]["size"]), index=lambda size: [size % 2])
NAMES = Query("ConfigMap", lambda item: item["metadata"]["name"])


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    with fake_cluster(tmp_path, monkeypatch, has_tls=True) as found:
        yield found


def config_map(name, size="1", **data):
    return {"kind": "ConfigMap", "metadata": {"namespace": "default", "name": name}, "data": {"size": size, **data}}


def ignore(_):
    pass


async def resize(cluster, name, size):
    await cluster.api.patch("ConfigMap", "default", name, {"data": {"size": size}})


async def test_readers_share_one_watch_which_ends_with_the_last(cluster):
    await cluster.add(config_map("a"))
    before = asyncio.all_tasks()
    async with cache_of(cluster.host).follow(SIZES, ignore) as sizes:
        async with cache_of(cluster.host).follow(NAMES, ignore) as names:
            await until(lambda: cluster.watches)
            assert (sizes.objects, names.objects) == ({"default/a": 1}, {"default/a": "a"})
        async with cache_of(cluster.host).follow(SIZES, ignore) as same:
            assert same is sizes
        await resize(cluster, "a", "2")
        await until(lambda: sizes.objects == {"default/a": 2})
    assert cluster.lists == cluster.watches == {"configmaps": 1}
    assert asyncio.all_tasks() == before


async def test_a_reader_learns_which_objects_have_changed_and_nothing_else(cluster):
    await cluster.add(config_map("a"), config_map("b"))
    changes = []
    async with cache_of(cluster.host).follow(SIZES, changes.append) as sizes:
        await until(lambda: sizes.is_synced)
        await cluster.api.patch("ConfigMap", "default", "a", {"data": {"other": "field"}})
        async with cache_of(cluster.host).follow(NAMES, ignore) as late:
            await until(lambda: len(late.objects) == 2)
        await resize(cluster, "b", "2")
        await until(lambda: sizes.has(0))
        assert (sizes.find(0), sizes.find(1)) == ({"default/b": 2}, {"default/a": 1})
        await cluster.delete("ConfigMap", "b")
        await until(lambda: not sizes.has(0))
    assert list(filter(None, changes)) == [{"default/a": None, "default/b": None}, {"default/b": 1}, {"default/b": 2}]


async def test_a_bad_object_keeps_its_value_and_is_named_until_it_is_repaired(cluster):
    await cluster.add(config_map("a"), config_map("b", "two"))
    async with cache_of(cluster.host).follow(SIZES, ignore) as sizes:
        await until(lambda: sizes.is_synced)
        await resize(cluster, "a", None)
        await resize(cluster, "b", "2")
        await until(lambda: sizes.objects == {"default/a": 1, "default/b": 2})
        [finding] = findings_of(sizes, time.monotonic())
        assert (finding.verdict, finding.message) == (
            Severity.NOTE,
            "cannot read the ConfigMap default/a: KeyError('size')",
        )
        await cluster.delete("ConfigMap", "a")
        await until(lambda: not sizes.problems)


async def test_many_bad_objects_give_few_findings(cluster):
    cluster.add_at_once(config_map(f"bad-{number}", "x") for number in range(MAX_PROBLEMS + 7))
    async with cache_of(cluster.host).follow(SIZES, ignore) as sizes:
        await until(lambda: sizes.is_synced)
        *named, last = findings_of(sizes, time.monotonic())
    assert (len(named), last.message) == (MAX_PROBLEMS, "cannot read 7 more objects of the kind ConfigMap")


async def test_a_failing_reader_does_not_stop_the_others(cluster, caplog):
    cache = cache_of(cluster.host)
    async with cache.follow(SIZES, lambda _: 1 / 0), cache.follow(NAMES, ignore) as names:
        await until(lambda: names.is_synced)
        await cluster.add(config_map("a"))
        await until(lambda: names.objects)
    assert "ZeroDivisionError" in caplog.text


async def test_a_list_that_keeps_failing_is_wrong_unless_the_node_has_no_api_server(cluster):
    cluster.broken.add("configmaps")
    async with cache_of(cluster.host).follow(NAMES, ignore) as names:
        await until(lambda: names.failing_since)
        assert (names.is_synced, findings_of(names, names.failing_since)) == (False, [])
        [finding] = findings_of(names, names.failing_since + FAILING_AFTER + 1)
        assert finding.verdict is Severity.WRONG
        assert "the disk is on fire" in finding.message
        cluster.host.kubeconfig = None
        await until(lambda: names.failing_since is None)
        assert names.error


async def test_large_objects_are_read_and_only_one_beyond_the_limit_is_left_out(cluster, monkeypatch):
    monkeypatch.setattr(api_requests, "MAX_ANSWER", 10_000)
    monkeypatch.setattr(api_requests, "MAX_OBJECT", 30_000)
    lengths = {"a": 0, "b": 1000, "c": 1000, "d": 4000, "e": 6000, "f": 0}  # each character takes six bytes
    cluster.add_at_once(config_map(name, notes="<" * length) for name, length in lengths.items())
    async with cache_of(cluster.host).follow(NAMES, ignore) as names:
        await until(lambda: names.is_synced)
        assert ("".join(names.objects.values()), list(names.problems)) == ("abcdf", ["default/e"])
        cluster.add_at_once([config_map("g", notes="<" * 6000), config_map("h")])
        await until(lambda: "default/h" in names.objects)
        assert list(names.problems) == ["default/e", "default/g"]
    assert len([each async for each in cluster.api.scan("ConfigMap")]) == 6
    with pytest.raises(EngineError, match="cannot read the ConfigMap default/e: the answer is larger"):
        await cluster.api.list("ConfigMap")


async def test_large_pods_do_not_hide_the_pods_of_a_node_that_is_removed(cluster, monkeypatch):
    monkeypatch.setattr(api_requests, "MAX_ANSWER", 10_000)
    large = {"annotations": {"notes": "<" * 2000}}
    await cluster.add(*(pod(name, template("web", nodeName="two"), **large) for name in "abc"))
    assert len(await NodePods(cluster.host.kubeconfig.get_secret_value(), "two").list()) == 3


async def test_a_watch_resumes_from_the_history_and_lists_only_when_that_is_too_short(cluster, monkeypatch):
    monkeypatch.setattr(client, "WATCH_SECONDS", 1)
    monkeypatch.setattr(lists, "HISTORY", 3)
    async with cache_of(cluster.host).follow(NAMES, ignore) as names:
        await until(lambda: names.is_synced)
        await cluster.add(config_map("a"))
        await until(lambda: cluster.watches["configmaps"] >= 3)
        assert (len(names.objects), cluster.lists) == (1, {"configmaps": 1})
        cluster.add_at_once(map(config_map, "bcde"))
        await until(lambda: len(names.objects) == 5)
        assert cluster.lists == {"configmaps": 2}


async def test_a_shared_watch_is_renewed_as_often_as_any_reader_asks(cluster):
    cache = cache_of(cluster.host)
    async with cache.follow(NAMES, ignore), cache.follow(Query("ConfigMap", bool, renew_after=1), ignore):
        await until(lambda: cluster.watches["configmaps"] >= 2)
    assert cluster.lists == {"configmaps": 1}


async def test_an_object_that_leaves_a_selector_leaves_the_table(cluster):
    query = Query("Pod", bool, fields="status.phase!=Succeeded", selector="app=web", namespace="default")
    await cluster.add(pod("a", template("web")), pod("b", template("db")))
    async with cache_of(cluster.host).follow(query, ignore) as pods:
        await until(lambda: list(pods.objects) == ["default/a"])
        await cluster.api.patch_status("Pod", "default", "a", {"phase": "Succeeded"})
        await until(lambda: not pods.objects)
    with pytest.raises(EngineError, match="field label not supported"):
        await cluster.api.list("Pod", fields="spec.nonsense=1")


def test_each_agent_has_its_own_cache_which_does_not_keep_it_alive(tmp_path):
    host = FakeJobHost(tmp_path)
    assert cache_of(host) is cache_of(host) is not cache_of(FakeJobHost(tmp_path))
    reference = weakref.ref(host)
    del host
    gc.collect()
    assert reference() is None
