"""The decisions about zones. tests/system/applications/test_kubernetes_reach.py runs them for real."""

from __future__ import annotations

from dataclasses import replace

import pytest
from kairos_apps.controller_jobs import LoadBalancersJob, ZonesJob
from kairos_apps.zones import OWN_ZONE, ZONE, Zones

from kairos_core import ClusterInfo, EngineError, Member, PeerId, SecretStr
from kairos_sdk.kubernetes.ownership import MAX_ATTEMPTS
from kairos_testing.jobs import FakeJobHost, check_job

ONE, TWO = (Member(PeerId(bytes([n]) * 32), f"n{n}", "kairos", f"127.0.1.{n}", is_in_vpn=True) for n in (1, 2))


def item(kind, name, labels=None, **fields):
    metadata = {"name": name, "namespace": "shop", "labels": labels or {}, "creationTimestamp": "2026"}
    return {"kind": kind, "metadata": metadata, "spec": {}, **fields}


def node(member, labels=None, ready="True", **spec):
    addresses, conditions = [{"type": "InternalIP", "address": member.address}], [{"type": "Ready", "status": ready}]
    return item("Node", member.name, labels, spec=spec, status={"addresses": addresses, "conditions": conditions})


class Objects:
    """Fixed objects in place of the API server. `changes` records the labels that were written."""

    def __init__(self, *objects):
        self._objects, self.changes = objects, {}

    def _of(self, kind):
        return [each for each in self._objects if each["kind"] == kind.rpartition("/")[2]]

    def watched(self, kind, keep):
        return {each["metadata"]["name"]: kept for each in self._of(kind) if (kept := keep(each))}

    async def get(self, kind, _namespace, name):
        return next((each for each in self._of(kind) if each["metadata"]["name"] == name), None)

    async def amend(self, present, fields):
        if "locked" in present["metadata"]["labels"]:
            raise EngineError("a webhook refuses it")
        self.changes[present["metadata"]["name"]] = fields["metadata"]["labels"]


@pytest.fixture
def host(tmp_path):
    made = FakeJobHost(tmp_path)
    made.me = ONE
    made.others = [TWO]
    return made


async def reconcile(controller, *objects):
    cluster = Objects(*objects)
    controller.watched = cluster.watched
    findings = await controller.reconcile(cluster)
    return cluster.changes, " ".join(each.message for each in findings)


OURS = {ZONE: "old", OWN_ZONE: "old"}


@pytest.mark.parametrize(
    ("site", "present", "zone"),
    [("home", {}, "home"), ("home", OURS, "home"), ("", OURS, None), ("home", {OWN_ZONE: "home"}, "home")],
    ids=["new", "moved", "no site", "label deleted"],
)
async def test_a_zone_follows_the_site(host, site, present, zone):
    host.others = [replace(TWO, site=site)]
    changes, _ = await reconcile(Zones(host), node(ONE), node(TWO, present, providerID="k3s://n2"))
    assert changes == {"n2": {ZONE: zone, OWN_ZONE: zone}}


@pytest.mark.parametrize(
    "present",
    [node(TWO, {ZONE: "mine"}), node(TWO, OURS | {ZONE: "mine"}), node(TWO, providerID="aws:///i-1")],
    ids=["set", "overwritten", "cloud"],
)
async def test_the_zones_of_the_user_and_of_a_cloud_are_kept(host, present):
    host.others = [replace(TWO, site="home")]
    assert await reconcile(Zones(host), present) == ({}, "")


async def test_a_member_cannot_move_another_node_by_claiming_its_name(host):
    host.others = [replace(TWO, site="elsewhere", node=ONE.name)]
    assert await reconcile(Zones(host), node(ONE)) == ({}, "")


@pytest.mark.parametrize("site", ["zürich", "a b", "-a", "a\n", "x" * 64], ids=ascii)
async def test_a_site_that_is_not_a_label_value_is_reported(host, site):
    host.others = [replace(TWO, site=site)]
    changes, findings = await reconcile(Zones(host), node(TWO))
    assert (changes, f"the site {site!a} of n2 cannot be a zone" in findings) == ({}, True)


@pytest.mark.parametrize(
    ("labels", "zone", "is_held"), [(OURS, "old", True), (OURS, "other", False), ({}, "old", True), ({}, "home", False)]
)
async def test_a_zone_does_not_change_if_a_volume_would_be_stranded(host, labels, zone, is_held):
    host.others = [replace(TWO, site="home")]
    terms = [{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]
    volume = item("PersistentVolume", "data", spec={"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}})
    changes, findings = await reconcile(Zones(host), node(TWO, labels), volume)
    assert (not changes, "the volume data is tied to a zone" in findings) == (is_held, is_held)


async def test_a_node_that_cannot_be_labelled_does_not_stop_the_others(host):
    host.me = replace(ONE, site="home")
    host.others = [replace(TWO, site="home")]
    changes, findings = await reconcile(Zones(host), node(ONE, {"locked": ""}), node(TWO))
    assert (list(changes), findings) == (["n2"], "cannot set the zone of n1: a webhook refuses it")


async def test_a_zone_that_another_tool_keeps_removing_is_given_up(host):
    host.others = [replace(TWO, site="home")]
    zones = Zones(host)
    for _ in range(MAX_ATTEMPTS):
        assert (await reconcile(zones, node(TWO)))[0]
    changes, findings = await reconcile(zones, node(TWO))
    assert (changes, "keeps reverting" in findings) == ({}, True)


def test_only_the_first_live_master_acts(host):
    host.me, host.others, host.kubeconfig = TWO, [ONE], SecretStr("ready")
    host.cluster = ClusterInfo(id="one", generation=0, masters=frozenset({ONE.peer, TWO.peer}))
    assert not Zones(host).is_responsible()
    host.others = [replace(ONE, alive=False)]
    assert Zones(host).is_responsible()


@pytest.mark.parametrize("job", [LoadBalancersJob, ZonesJob])
async def test_the_job_conforms(job):
    await check_job(job)
