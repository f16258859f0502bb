"""Where the CoreDNS server block is stored, tested against the fake API server."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from kairos_names.coredns import OWNER, CoreDns, configure, server_block
from kairos_names.zone import make_zone

from kairos_core import Address, ClusterObjects, EngineError
from kairos_core.kubernetes.connections import keep_connections
from kairos_testing.k3s import listener
from kairos_testing.k3s.in_process import api_server

PLAIN = ".:53 {\n    reload\n}\n"
IMPORTING = PLAIN + "import /etc/coredns/custom/*.server\n"


@pytest.fixture
def kubeconfig(tmp_path: Path) -> Iterator[str]:
    with api_server(tmp_path) as text:
        yield text


def block(address: str) -> list[str]:
    return server_block(make_zone([], {"db": [address]}, ""), [Address("10.1.0.1", 53)])


async def files(cluster: ClusterObjects) -> dict[str, dict[str, str]]:
    return {each["metadata"]["name"]: each["data"] for each in await cluster.list("ConfigMap")}


@pytest.mark.parametrize(
    ("corefile", "custom", "places"),
    [
        pytest.param(IMPORTING, None, ["coredns-custom"], id="imported"),
        pytest.param(PLAIN, None, ["coredns"], id="not imported"),
        pytest.param(IMPORTING, "my.kairos {\n}\n", ["coredns"], id="the operator's ConfigMap"),
        pytest.param(IMPORTING, "lan kairos.:53 {\n}\n", [], id="the operator's block"),
    ],
)
async def test_the_coredns_server_block_can_be_added_and_completely_removed(
    kubeconfig: str, corefile: str, custom: str | None, places: list[str]
) -> None:
    ours, theirs = ClusterObjects(kubeconfig, OWNER), ClusterObjects(kubeconfig, "them")
    before = {"coredns": {"Corefile": corefile}} | ({"coredns-custom": {"a.server": custom}} if custom else {})
    for name, data in before.items():
        await theirs.apply({"kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": name}, "data": data})
    for address in ("10.1.0.5", "10.1.0.6"):
        await configure(ours, block(address))
        assert [name for name, data in (await files(ours)).items() if f"{address} db.kairos" in str(data)] == places
    await configure(ours, ())
    assert await files(ours) == before


async def test_coredns_is_read_only_after_a_change_and_then_repaired(
    kubeconfig: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = ClusterObjects(kubeconfig, "them")
    metadata = {"namespace": "kube-system", "name": "coredns"}
    original = {"kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": PLAIN}}
    paths: list[str] = []
    route = listener._ApiHandler._route
    monkeypatch.setattr(
        listener._ApiHandler, "_route", lambda handler, path: paths.append(path) or route(handler, path)
    )
    coredns = CoreDns()

    async def has_read(address: str) -> bool:
        await asyncio.sleep(0.01)
        paths.clear()
        await coredns.update(kubeconfig, block(address))
        return any(path.endswith("/coredns") for path in paths)

    async with keep_connections(), asyncio.timeout(100):
        for address in ("10.1.0.5", "10.1.0.5", "10.1.0.6"):
            await theirs.apply(original)
            while address not in (await files(theirs))["coredns"]["Corefile"]:
                await has_read(address)
            while await has_read(address):
                pass


async def test_configuring_coredns_fails_if_the_cluster_has_no_coredns(kubeconfig: str) -> None:
    with pytest.raises(EngineError, match="no ConfigMap kube-system/coredns"):
        await configure(ClusterObjects(kubeconfig, OWNER), block("10.1.0.5"))


async def test_the_block_goes_into_the_config_map_that_the_engine_names(kubeconfig: str) -> None:
    cluster = ClusterObjects(kubeconfig, "them")
    metadata = {"namespace": "kube-system", "name": "other-dns"}
    await cluster.apply({"kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": PLAIN}})
    await CoreDns().update(kubeconfig, block("10.1.0.5"), "other-dns")
    assert "10.1.0.5 db.kairos" in (await files(cluster))["other-dns"]["Corefile"]
