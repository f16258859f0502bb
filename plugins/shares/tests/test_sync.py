"""Sharing Services between two masters with one ledger, each with a fake API server."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from kairos_shares import Shares, catalogue, convergence, job, sync
from kairos_shares.manifests import OWNER

from kairos_core import ClusterObjects, Member, PeerId, Role, SecretStr, Severity
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost, check_job, running
from tests.kubernetes.without_tls import api_server

POOL = IPv4Network("10.1.0.0/24")


class Master(FakeJobHost):
    """A fake ready master, with helpers that act as a user of its cluster."""

    def __init__(self, directory, number: int, cluster: str, kubeconfig: str) -> None:
        super().__init__(directory)
        self.me = Member(PeerId(bytes([number]) * 32), "m", cluster, str(POOL[number]), Role.MASTER, is_in_vpn=True)
        self.kubeconfig = SecretStr(kubeconfig)
        self.user, self.job = ClusterObjects(kubeconfig, "user"), ClusterObjects(kubeconfig, OWNER)
        self.sync = sync.ShareSync(self, POOL)

    async def service(self, name="db", namespace="default", share="yes", **spec) -> None:
        metadata = {"namespace": namespace, "name": name, "labels": {"kairos.io/share": share}}
        usual = {"selector": {"app": name}, "ports": [{"port": 5432, "targetPort": "sql"}]}
        assert await self.user.apply({"kind": "Service", "metadata": metadata, "spec": usual | spec})

    async def made(self) -> list:
        return [*await self.job.owned("Service"), *await self.job.owned("EndpointSlice")]


async def settle(*masters: Master) -> str:
    """Sync once on each master, and return their warnings."""
    findings = [finding for master in masters for finding in await master.sync.run()]
    return "\n".join(finding.message for finding in findings if finding.verdict is not Severity.OK)


@pytest.fixture
async def home(tmp_path):
    with api_server(tmp_path / "home") as kubeconfig:
        async with keep_connections():
            yield Master(tmp_path / "home", 5, "home", kubeconfig)


@pytest.fixture
def shop(tmp_path, home):
    with api_server(tmp_path / "shop") as kubeconfig:
        made = Master(tmp_path / "shop", 9, "shop", kubeconfig)
        made.topics, made.others, home.others = home.topics, [home.me], [made.me]
        yield made


async def test_an_imported_service_follows_changes_to_the_original_service(home, shop, monkeypatch):
    monkeypatch.setattr(sync, "RESYNC", 0)
    await home.service()
    assert not await settle(home, shop)
    (entrance,), (service, endpoints) = before = await home.made(), await shop.made()
    assert (service["metadata"]["name"], service["metadata"]["namespace"]) == ("db", "home")
    assert endpoints["endpoints"][0]["addresses"] == ["10.1.0.5"]
    assert endpoints["ports"][0]["port"] == entrance["spec"]["ports"][0]["nodePort"]
    assert entrance["spec"]["ports"][0]["targetPort"] == "sql"
    await settle(home, shop)
    assert (await home.made(), await shop.made()) == before

    await home.service(selector={"app": None, "tier": "new"}, ports=[{"port": 53, "protocol": "UDP"}])
    await settle(home, shop)
    assert [each["spec"]["selector"] for each in await home.made()] == [{"tier": "new"}]
    assert (await shop.made())[1]["ports"][0]["protocol"] == "UDP"

    await home.service(share=None)
    await settle(home, shop)
    assert await home.made() == await shop.made() == []
    assert not home.published("shares")
    assert await shop.user.get("Namespace", "", "home")


async def test_sync_keeps_the_endpoint_slices_that_kubernetes_creates(home, monkeypatch):
    monkeypatch.setattr(sync, "RESYNC", 0)
    await home.service()
    await settle(home)
    (entrance,) = await home.made()
    name = entrance["metadata"]["name"]
    # The fake has no controllers. Kubernetes' controller copies the labels of a Service to its slices.
    labels = entrance["metadata"]["labels"] | {
        "kubernetes.io/service-name": name,
        "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
    }
    metadata = {"namespace": "default", "name": f"{name}-pwldw", "labels": labels}
    await home.job.apply({"kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4"})
    before = await home.made()
    assert not await settle(home)
    assert await home.made() == before


@pytest.mark.parametrize("obstacle", ["Namespace home", "Service home/db"])
async def test_sync_never_touches_objects_that_kairos_does_not_manage(home, shop, obstacle):
    maker = shop.user if obstacle == "Namespace home" else shop.job
    await maker.apply({"kind": "Namespace", "metadata": {"name": "home"}})
    await shop.service(namespace="home", share=None)
    before = await shop.user.list("Service")
    await home.service()
    assert f"{obstacle}, which already exists" in await settle(home, shop)
    assert await shop.made() == []
    await home.service(share=None)
    assert not await settle(home, shop)
    assert await shop.user.list("Service") == before


@pytest.mark.parametrize(("name", "limit"), [("com", 32), ("io", 32), ("home", 0)])
async def test_a_cluster_named_like_a_domain_or_beyond_the_limit_gets_no_namespace(
    home, shop, monkeypatch, name, limit
):
    monkeypatch.setattr(sync, "RESYNC", 0)
    monkeypatch.setattr(convergence, "MAX_CLUSTERS", limit)
    home.me = shop.others[0] = replace(home.me, cluster=name)
    await home.service()
    assert "gets no namespace" in await settle(home, shop)
    assert not await shop.made()
    await shop.job.apply({"kind": "Namespace", "metadata": {"name": name}})
    assert not await settle(shop)
    assert await shop.made()


async def test_a_service_that_cannot_be_shared_does_not_block_others(home, shop, monkeypatch):
    monkeypatch.setattr(convergence, "MAX_SERVICES", 1)
    await home.service("bare", selector=None)
    await home.service("closed", ports=None)
    await home.service(type="NodePort")
    await home.service("late")
    await home.service(namespace="kube-system")
    said = await settle(home, shop)
    assert all(why in said for why in ("neither a selector", "no port", "fill the cluster's ledger", "under this name"))
    assert (len(await home.made()), len(await shop.made())) == (0, 2)


@pytest.mark.parametrize(("change", "why"), [({"is_in_vpn": False}, "no VPN"), ({"cluster": "a.b"}, "'a.b' cannot")])
async def test_a_cluster_that_cannot_share_services_reports_the_reason(home, change, why):
    home.me = replace(home.me, **change)
    await home.service()
    assert why in await settle(home)
    assert not await home.made()


async def test_a_shared_service_stays_imported_while_its_master_is_down(home, shop, tmp_path):
    second = Master(tmp_path, 1, "home", home.kubeconfig.get_secret_value())
    second.topics, second.others = home.topics, [home.me]
    await home.service()
    await settle(home)
    home.kubeconfig = None
    await settle(home, shop)
    assert len(await shop.made()) == 2
    shop.others.append(second.me)
    await second.service(share=None)
    await settle(second, shop)
    assert not await shop.made()


async def test_after_a_blackout_an_imported_service_stays_until_its_cluster_is_heard(home, shop, monkeypatch):
    monkeypatch.setattr(Master, "is_catching_up", True)
    await home.service()
    await settle(home, shop)
    before = await shop.made()
    shop.topics.clear()
    shop.sync = sync.ShareSync(shop, POOL)
    for masters in ((shop,), (home, shop)):
        await settle(*masters)
        assert await shop.made() == before
    await home.service(share=None)
    await settle(home, shop)
    assert not await shop.made()


async def test_without_other_clusters_service_sharing_only_deletes_obsolete_objects(home, shop, monkeypatch):
    monkeypatch.setattr(job, "INTERVAL", 0.01)

    async def first_sync(shares: Shares) -> None:
        while not shares.examine():  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    await home.service()
    await settle(home)
    shop.others = []
    async with running(shares := Shares(), shop):
        await asyncio.sleep(0.1)
        assert not (shop.state_directory / job.MARK).exists()
        shop.others = [home.me]
        shop.wake()
        await first_sync(shares)
    assert await shop.made()
    shop.others = []
    async with running(shares := Shares(), shop):
        await first_sync(shares)
    assert not await shop.made()


async def test_the_service_sharing_job_passes_the_conformance_check_for_jobs():
    await check_job(Shares)


async def sync_until(master: Master, is_done) -> None:
    async with asyncio.timeout(60):
        while True:
            await settle(master)
            if await is_done():
                return
            await asyncio.sleep(0.02)


async def test_a_master_that_watches_makes_no_request_until_something_changes(home, monkeypatch):
    requests = []
    send = KubernetesClient._request

    async def counting(client, method, path, *arguments, **options):
        requests.append(path)
        return await send(client, method, path, *arguments, **options)

    async def is_quiet():
        requests.clear()
        await settle(home)
        return not requests

    monkeypatch.setattr(KubernetesClient, "_request", counting)
    monkeypatch.setattr(sync, "RESYNC", 0)
    async with home.sync.watching():
        await sync_until(home, is_quiet)
        assert [await is_quiet() for _ in range(3)] == [True] * 3
        await home.service()
        await sync_until(home, home.made)
        await sync_until(home, is_quiet)
        before = dict(home.sync._tables[sync._LABELLED].objects)
        note = {"metadata": {"annotations": {"renewed": "now"}}}
        patched = await KubernetesClient(home.kubeconfig.get_secret_value(), "user").patch(
            "Service", "default", "db", note
        )
        assert before == {"default/db": sync._LABELLED.keep(patched)}
        (entrance,) = await home.made()
        assert await home.job.delete("Service", "default", entrance["metadata"]["name"])
        await sync_until(home, home.made)


async def test_a_master_that_watches_imports_a_service_when_its_name_becomes_free(home, shop, monkeypatch):
    monkeypatch.setattr(sync, "RESYNC", 0)
    await shop.job.apply({"kind": "Namespace", "metadata": {"name": "home"}})
    await shop.service(namespace="home", share=None)
    await home.service()
    await settle(home)

    async def is_watched():
        return shop.sync._is_watched

    async with shop.sync.watching():
        await sync_until(shop, is_watched)
        assert "already exists" in await settle(shop)
        assert await shop.user.delete("Service", "home", "db")
        await sync_until(shop, shop.made)


async def test_a_cluster_beyond_the_limit_is_reported_until_another_one_shares_nothing(home, shop, monkeypatch):
    monkeypatch.setattr(catalogue, "MAX_CLUSTERS", 1)
    await home.service()
    assert not await settle(home, shop)
    attic = replace(home.me, peer=PeerId(b"a" * 32), cluster="attic")
    shop.others.append(attic)
    entries = shop.topics["shares"]
    entries[attic.peer] = entries[home.me.peer]
    assert "the shared Services of home are missing" in await settle(shop)
    entries[attic.peer] = {"services": {}, "current": True}
    assert not await settle(shop)
    assert await shop.user.get("Service", "home", "db")
