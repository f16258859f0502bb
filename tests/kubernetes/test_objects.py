"""The client for Kubernetes objects, against the fake engine's API server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kairos_core.errors import EngineError
from kairos_core.kubernetes.objects import ClusterObjects, path_of
from kairos_testing.k3s.in_process import api_server

KEY = ("ConfigMap", "default", "a")


def config_map(namespace: str = "default", **content: str | None) -> dict[str, Any]:
    return {"kind": "ConfigMap", "metadata": {"namespace": namespace, "name": "a"}, "data": content}


@pytest.fixture
def kubeconfig(tmp_path: Path) -> Iterator[str]:
    with api_server(tmp_path) as text:
        yield text


async def test_a_kubernetes_object_is_written_only_when_it_differs(kubeconfig: str) -> None:
    ours = ClusterObjects(kubeconfig, "us")
    for wanted in (config_map(x="1", y="2"), config_map(x="1", y="2"), config_map(x="ä", y=None)):
        assert await ours.apply(wanted)
    (found,) = await ours.owned("ConfigMap")
    assert (found["data"], found["metadata"]["resourceVersion"]) == ({"x": "ä"}, "2")
    assert await ours.delete(*KEY)
    assert await ours.get(*KEY) is None
    assert not await ours.delete(*KEY)


async def test_a_kubernetes_object_managed_by_someone_else_is_not_changed(kubeconfig: str) -> None:
    ours, theirs = ClusterObjects(kubeconfig, "us"), ClusterObjects(kubeconfig, "them")
    await theirs.apply(config_map(x="theirs"))
    before = await theirs.get(*KEY)
    assert not await ours.apply(config_map(x="ours"))
    assert not await ours.delete(*KEY)
    assert not await ours.owned("ConfigMap")
    assert await theirs.get(*KEY) == before


@pytest.mark.parametrize("verb", ["apply", "delete"])
async def test_an_object_that_is_replaced_between_read_and_write_is_left_alone(kubeconfig: str, verb: str) -> None:
    ours, theirs = ClusterObjects(kubeconfig, "us"), ClusterObjects(kubeconfig, "them")

    class Overtaken(ClusterObjects):
        async def get(self, kind: str, namespace: str, name: str) -> Any:
            read = await super().get(kind, namespace, name)
            await ours.delete(*KEY)
            await theirs.apply(config_map(x="theirs"))
            return read

    await ours.apply(config_map(x="1"))
    slow = Overtaken(kubeconfig, "us")
    with pytest.raises(EngineError, match="409"):
        await (slow.apply(config_map(x="2")) if verb == "apply" else slow.delete(*KEY))
    assert [found["data"] for found in await theirs.owned("ConfigMap")] == [{"x": "theirs"}]


async def test_rejected_requests_and_connection_failures_raise_errors_that_give_the_reason(tmp_path: Path) -> None:
    with api_server(tmp_path) as kubeconfig:
        ours = ClusterObjects(kubeconfig, "us")
        with pytest.raises(EngineError, match='namespaces "nowhere" not found'):
            await ours.apply(config_map("nowhere"))
    with pytest.raises(EngineError, match="the API server is unreachable"):
        await ours.list("Service")


def test_names_are_url_escaped_in_api_paths() -> None:
    assert path_of("Service", "a/b", "c d\r\n?") == "/api/v1/namespaces/a%2Fb/services/c%20d%0D%0A%3F"


async def test_a_list_is_read_in_pages_and_never_returned_in_part(kubeconfig: str, monkeypatch) -> None:
    ours = ClusterObjects(kubeconfig, "us")
    for name in "abcde":
        await ours.apply({"kind": "ConfigMap", "metadata": {"namespace": "default", "name": name}, "data": {}})
    monkeypatch.setattr("kairos_core.kubernetes.objects.PAGE_SIZE", 2)
    assert [each["metadata"]["name"] for each in await ours.owned("ConfigMap")] == list("abcde")
    monkeypatch.setattr("kairos_core.kubernetes.objects.MAX_PAGES", 2)
    with pytest.raises(EngineError, match="too many objects"):
        await ours.owned("ConfigMap")
