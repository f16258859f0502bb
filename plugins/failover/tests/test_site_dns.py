"""Each site's own CoreDNS, with the fake API server. tests/system/sites/test_site_dns.py cuts a real cluster's line."""

from dataclasses import replace

import pytest
from kairos_failover.site_dns import FIELD, RECORD, SAME_ZONE, SERVICE, ZONE
from kairos_failover.spreader import outline_of

from kairos_core import EngineError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.ownership import MAX_ATTEMPTS
from plugins.failover.tests.test_spreader import ONE, SYSTEM, cluster, deployment, item, pod  # noqa: F401 - a fixture


def nodes_at(*sites, version="v1.36.1+k3s1", down=""):
    """Return the nodes n1, n2 and so on."""
    nodes = []
    for number, site in enumerate(sites, 1):
        metadata = {"name": f"n{number}", "labels": {ZONE: site} if site else {}}
        ready = {"type": "Ready", "status": "Unknown" if site == down else "True"}
        status = {"conditions": [ready], "nodeInfo": {"kubeletVersion": version}}
        nodes.append(outline_of({"metadata": metadata, "status": status}))
    return nodes


@pytest.fixture
async def sites(cluster):  # noqa: F811
    cluster.host.me = replace(ONE, site="home")
    cluster.nodes = nodes_at("home", "home", "shop")
    await cluster.create(item("v1", "Service", SERVICE, spec={}))
    return cluster


async def field_after(sites, **change):
    if change:
        await sites.api.patch("Service", SYSTEM, SERVICE, change)
    await sites.settle(seconds=60)
    return (await sites.api.get("Service", SYSTEM, SERVICE))["spec"].get(FIELD)


def notes(sites):
    return " ".join(f"{each.message} {each.remedy}" for each in sites.spreader.examine())


@pytest.mark.parametrize("end", ["one site", "failover off", "only a cloud's zones"])
async def test_the_field_is_set_while_there_are_several_named_sites(sites, end):
    await sites.create(deployment())
    assert await field_after(sites) == SAME_ZONE
    sites.nodes = sites.nodes[:2] if end == "one site" else sites.nodes
    sites.spreader.is_on = end != "failover off"
    sites.host.me = ONE if end == "only a cloud's zones" else sites.host.me
    assert await field_after(sites) is None
    assert notes(sites) == ""


async def test_a_users_own_routing_stays(sites):
    await sites.create(deployment())
    assert await field_after(sites, spec={"internalTrafficPolicy": "Local"}) is None
    assert await field_after(sites, spec={"internalTrafficPolicy": None, FIELD: "PreferSameNode"}) == "PreferSameNode"


async def test_a_field_that_another_manager_has_adopted_is_not_taken_back(sites):
    await sites.create(deployment())
    await sites.settle()
    sites.spreader.is_on = False
    helm = {"manager": "helm", "fieldsV1": {"f:spec": {f"f:{FIELD}": {}}}}
    assert await field_after(sites, metadata={"managedFields": [helm]}) == SAME_ZONE


async def test_a_removed_field_is_not_set_again(sites):
    await sites.create(deployment())
    await sites.settle()
    assert await field_after(sites, spec={FIELD: None}) is None
    assert "add 'trafficDistribution: PreferClose'" in notes(sites)


async def test_a_replaced_service_gets_the_field_again_but_not_for_ever(sites):
    await sites.create(deployment())
    replaced = {"metadata": {"annotations": {RECORD: None}}, "spec": {FIELD: None}}
    fields = [await field_after(sites, **replaced) for _ in range(MAX_ATTEMPTS + 1)]
    assert fields == [SAME_ZONE] * MAX_ATTEMPTS + [None]
    assert "something has removed it" in notes(sites)


async def test_a_policy_that_protects_the_service_is_reported_and_stops_no_scaling(sites, monkeypatch):
    amend = KubernetesClient.amend

    async def refuse_services(api, present, fields):
        if present["kind"] == "Service":
            raise EngineError("denied by a webhook")
        await amend(api, present, fields)

    monkeypatch.setattr(KubernetesClient, "amend", refuse_services)
    await sites.create(deployment())
    for _ in range(MAX_ATTEMPTS + 1):
        assert await sites.settle() == 2
    assert "denied by a webhook" in notes(sites)


async def test_an_older_kubernetes_is_left_alone_until_its_upgrade(sites):
    await sites.create(deployment(replicas=2), pod("a"), pod("b", "n2"))
    sites.nodes = nodes_at("home", "home", "shop", version="v1.30.9")
    assert (await field_after(sites), await sites.pods()) == (None, ["a", "b"])
    assert "1.31" in notes(sites)
    sites.nodes = nodes_at("home", "home", "shop", version="v1.31.0")
    assert (await field_after(sites), await sites.pods()) == (SAME_ZONE, ["a"])


async def test_the_count_follows_the_sites_but_not_an_outage(sites):
    await sites.create(deployment())
    for down, replicas in (("barn", 2), ("", 3), ("barn", 3)):
        sites.nodes = nodes_at("home", "shop", "barn", down=down)
        assert await sites.settle() == replicas
    sites.nodes.pop()
    assert await sites.settle() == 2


async def test_a_pod_moves_to_a_site_only_once_that_is_back(sites):
    await sites.create(deployment(replicas=2), pod("a"), pod("b", "n2"))
    for down, pods in (("shop", ["a", "b"]), ("", ["a"])):
        sites.nodes = nodes_at("home", "home", "shop", down=down)
        await sites.settle()
        assert await sites.pods() == pods


@pytest.mark.parametrize(
    ("places", "advice"),
    [(("home", "shop", "barn"), "--replicas=3"), (("home", "shop", None), "n3, which has no site")],
)
async def test_what_only_the_user_can_change_gives_a_note(sites, places, advice):
    sites.nodes = nodes_at(*places)
    await sites.create(deployment(replicas=2, managers=["kubeadm"]), pod("a"), pod("b", "n3"))
    assert await sites.settle() == 2
    assert advice in notes(sites)


async def test_the_only_master_keeps_a_pod_while_it_is_alone_at_its_site(sites):
    sites.set_masters(ONE)
    await sites.create(deployment(replicas=2, record="2"), pod("a"), pod("b", "n2"))
    for places, pods in ((("home", "shop", "shop"), ["a", "b"]), (("home", "shop", "home"), ["b"])):
        sites.nodes = nodes_at(*places)
        await sites.settle()
        await sites.settle()
        assert await sites.pods() == pods
