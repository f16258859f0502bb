"""Where the CoreDNS server block is stored, tested against the fake API server."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from kairos_names.block import with_block
from kairos_names.coredns import MAX_CONFLICTS, OWNER, CoreDns, ManagedCorefileError, configure
from kairos_names.server_block import manual_remedy, server_block
from kairos_names.zone import make_zone

from kairos_core import Address, ClusterObjects, EngineError
from kairos_core.errors import WriteConflictError
from kairos_core.kubernetes.connections import keep_connections
from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import MAX_ATTEMPTS, managers_of
from kairos_testing.k3s import listener
from tests.kubernetes.without_tls import api_server

PLAIN = ".:53 {\n    reload\n}\n"
IMPORTING = PLAIN + "import /etc/coredns/custom/*.server\n"


@pytest.fixture
def kubeconfig(tmp_path: Path) -> Iterator[str]:
    with api_server(tmp_path) as text:
        yield text


def block(address: str) -> list[str]:
    return server_block(make_zone([], {"db": [address]}, ""), [])


async def files(cluster: ClusterObjects) -> dict[str, dict[str, str]]:
    return {each["metadata"]["name"]: each["data"] for each in await cluster.list("ConfigMap")}


@pytest.mark.parametrize(
    ("corefile", "custom", "places"),
    [
        pytest.param(IMPORTING, None, ["coredns"], id="coredns-custom stays free"),
        pytest.param(PLAIN, None, ["coredns"], id="not imported"),
        pytest.param(IMPORTING, "my.kairos {\n}\n", ["coredns"], id="the operator's ConfigMap"),
        pytest.param(IMPORTING, "lan kairos.:53 {\n}\n", [], id="the operator's block"),
    ],
)
async def test_the_coredns_server_block_can_be_added_and_completely_removed(
    kubeconfig: str, corefile: str, custom: str | None, places: list[str]
) -> None:
    ours, theirs = ClusterObjects(kubeconfig, OWNER), ClusterObjects(kubeconfig, "k0s")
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
    theirs = ClusterObjects(kubeconfig, "k0s")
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


class Overtaken(ClusterObjects):
    """A master before whose first writes another client changes the ConfigMap."""

    conflicts = 0

    async def amend(self, present, fields):
        if self.conflicts:
            self.conflicts -= 1
            await super().amend(present, {"data": {"NodeHosts": f"node-{self.conflicts}"}})
        await super().amend(present, fields)


async def test_a_write_that_conflicts_with_another_is_repeated_at_once_but_not_for_ever(kubeconfig: str) -> None:
    metadata = {"namespace": "kube-system", "name": "coredns"}
    original = {"kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": PLAIN}}
    await ClusterObjects(kubeconfig, "k0s").apply(original)
    ours = Overtaken(kubeconfig, OWNER)
    ours.conflicts = MAX_CONFLICTS
    await configure(ours, block("10.1.0.5"))
    assert (await files(ours))["coredns"] == {"Corefile": with_block(PLAIN, block("10.1.0.5")), "NodeHosts": "node-0"}

    ours.conflicts = MAX_CONFLICTS + 1
    with pytest.raises(WriteConflictError):
        await configure(ours, block("10.1.0.6"))


async def test_configuring_coredns_fails_if_the_cluster_has_no_coredns(kubeconfig: str) -> None:
    with pytest.raises(EngineError, match="no ConfigMap kube-system/coredns"):
        await configure(ClusterObjects(kubeconfig, OWNER), block("10.1.0.5"))


async def test_the_block_goes_into_the_config_map_that_the_engine_names(kubeconfig: str) -> None:
    cluster = ClusterObjects(kubeconfig, "them")
    metadata = {"namespace": "kube-system", "name": "other-dns"}
    await cluster.apply({"kind": "ConfigMap", "metadata": metadata, "data": {"Corefile": PLAIN}})
    await CoreDns().update(kubeconfig, block("10.1.0.5"), "other-dns")
    assert "10.1.0.5 db.kairos" in (await files(cluster))["other-dns"]["Corefile"]


def owns_corefile(manager, operation="Update"):
    return {"manager": manager, "operation": operation, "fieldsV1": {"f:data": {"f:Corefile": {}}}}


async def write_corefile(api, text, **metadata):
    """The fake API server does not track field managers, so the tests state them."""
    fields = {"metadata": {"namespace": "kube-system", "name": "coredns", **metadata}, "data": {"Corefile": text}}
    if present := await api.get("ConfigMap", "kube-system", "coredns"):
        await api.amend(present, fields)
    else:
        await api.create({"kind": "ConfigMap", **fields})


@pytest.mark.parametrize(
    "metadata", [{"labels": {MANAGED_BY: "sync"}}, {"managedFields": [owns_corefile("sync", "Apply")]}]
)
async def test_a_corefile_of_another_tool_is_left_alone_and_the_advice_ends_the_report(kubeconfig, metadata):
    api = KubernetesClient(kubeconfig, "sync")
    coredns = CoreDns()
    await write_corefile(api, PLAIN, **metadata)
    with pytest.raises(ManagedCorefileError, match=r"cannot resolve .* sync manages the Corefile"):
        await coredns.update(kubeconfig, block("10.1.0.5"))
    assert await files(api) == {"coredns": {"Corefile": PLAIN}}
    assert not coredns.has_lost_block
    advised = PLAIN + "\n".join(re.findall("'(.*?)'", manual_remedy([Address("10.1.0.1", 7353)])))
    await write_corefile(api, advised)
    await coredns.update(kubeconfig, block("10.1.0.5"))
    assert await files(api) == {"coredns": {"Corefile": advised}}


async def test_a_corefile_that_kairos_has_taken_is_given_back_and_keeps_its_names(kubeconfig):
    api = KubernetesClient(kubeconfig, "sync")
    coredns = CoreDns()
    rest = {"manager": "sync", "operation": "Apply", "fieldsV1": {"f:metadata": {}}}
    await write_corefile(api, with_block(PLAIN, block("10.1.0.5")), managedFields=[rest, owns_corefile(OWNER)])
    with pytest.raises(ManagedCorefileError, match="can lose"):
        await coredns.update(kubeconfig, block("10.1.0.6"))
    [found] = await api.list("ConfigMap")
    assert "10.1.0.6 db.kairos" in found["data"]["Corefile"]
    assert managers_of(found) == {"sync"}
    await write_corefile(api, PLAIN, managedFields=[owns_corefile("sync", "Apply")])
    with pytest.raises(ManagedCorefileError, match="cannot resolve"):
        await coredns.update(kubeconfig, block("10.1.0.6"))
    assert coredns.has_lost_block


async def test_a_config_map_that_kairos_has_created_stays_in_use_until_names_are_turned_off(kubeconfig):
    api = KubernetesClient(kubeconfig, OWNER)
    await write_corefile(api, IMPORTING, labels={MANAGED_BY: "sync"})
    metadata = {"namespace": "kube-system", "name": "coredns-custom"}
    await api.apply({"kind": "ConfigMap", "metadata": metadata, "data": {"kairos-names.server": ""}})
    await configure(api, block("10.1.0.5"))
    assert [name for name, data in (await files(api)).items() if "db.kairos" in str(data)] == ["coredns-custom"]
    await configure(api, ())
    assert await files(api) == {"coredns": {"Corefile": IMPORTING}}


async def test_reverts_end_the_repairs_but_restarts_of_k3s_do_not(kubeconfig):
    api = KubernetesClient(kubeconfig, "script")
    coredns = CoreDns()
    for manager in ["deploy@node-1", "script"] * MAX_ATTEMPTS:
        await write_corefile(api, PLAIN, managedFields=[owns_corefile(manager)])
        await coredns.update(kubeconfig, block("10.1.0.5"))
    await write_corefile(api, PLAIN)
    with pytest.raises(ManagedCorefileError, match="keeps reverting"):
        await coredns.update(kubeconfig, block("10.1.0.5"))
    assert await files(api) == {"coredns": {"Corefile": PLAIN}}
