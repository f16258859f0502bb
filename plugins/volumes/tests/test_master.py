"""A master follows the volumes of the fake API server."""

import asyncio
import json
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from kairos_volumes.claims import BACKUP, MACHINES, successor_of
from kairos_volumes.cluster import discovery, master, summary, tracker
from kairos_volumes.cluster.health import REPORT_MARGIN
from kairos_volumes.cluster.listing import PAGE, ask_master
from kairos_volumes.cluster.provisioned_claims import PROVISIONED_BY, PROVISIONER, SELECTED_NODE, WANTED_PROVISIONER
from kairos_volumes.holding.owners import Owners
from kairos_volumes.parts import Parts
from kairos_volumes.provisioning import directories, provisioner
from kairos_volumes.restore.saved_volumes import SAVED
from kairos_volumes.settings import VolumeSettings
from kairos_volumes.topics import HEALTH, REPORTS, VOLUMES, of_master, report_key

from kairos_core import ApiServerUnavailableError, ClusterInfo, EngineError, Member, PeerId, Role
from kairos_core.interfaces.supervision import Supervisor
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes import applications, cache
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.volumes import claim_object, volume_object
from tests.kubernetes.fake_cluster import deployment, fake_cluster, pod, stateful_set, template, until, workload

TWO = Member(PeerId(b"\2" * 32), "node-2", "kairos", node="node-2")
PRETENDER = replace(TWO, peer=PeerId(b"\3" * 32))
VOLUME, CLAIM = "PersistentVolume", "PersistentVolumeClaim"


class World:
    """The master is node-1. The volumes are on node-2, unless a test says otherwise."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.api = cluster.api
        self.host = cluster.host
        self.host.me = Member(self.host.identity.peer_id, "node-1", "kairos", node="node-1")
        self.host.cluster = ClusterInfo(id="c", generation=1, masters=frozenset({self.host.me.peer}))
        self.host.others = [TWO]
        self.host.operator = PeerId(b"o" * 32)
        self.tasks = []
        group = SimpleNamespace(create_task=lambda work: self.tasks.append(asyncio.create_task(work)))
        self.parts = Parts(Supervisor("volumes", self.host, group), VolumeSettings())

    async def record_nodes(self):
        data = {}
        for member in (self.host.me, TWO):
            uid = (await self.api.get("Node", "", member.node))["metadata"]["uid"]
            data[member.node] = json.dumps({"uid": uid, "machine": str(member.peer)})
        metadata = {"namespace": "kube-system", "name": "kairos-nodes"}
        await self.api.create({"kind": "ConfigMap", "metadata": metadata, "data": data})

    def add_volumes(self, *names, owner=TWO, is_new=False, metadata=None, **spec):
        claims = [claim_object(name, volumeName=name) for name in names]
        claims = self.cluster.add_at_once(it | {"metadata": it["metadata"] | (metadata or {})} for it in claims)
        volumes = []
        for name, claim in zip(names, claims, strict=True):
            volume = volume_object(name, owner.node, f"/data/{name}", uid=claim["metadata"]["uid"])
            volume["metadata"]["annotations"] = {} if is_new else {MACHINES: str(owner.peer)}
            volumes.append(volume | {"spec": volume["spec"] | spec})
        return self.cluster.add_at_once(volumes)

    async def ask(self, **request):
        return await self.parts.master.on_volumes(TWO.peer, {"skip": 0, **request})

    async def volumes(self):
        listing = await ask_master(self.parts)
        return {each["claim"].removeprefix("default/"): each for each in listing["volumes"]}

    async def until_field(self, field, expected):
        """Wait until the volumes have these values in a field, by name."""
        deadline = time.monotonic() + 60
        while (found := {name: it[field] for name, it in (await self.volumes()).items()}) != expected:
            assert time.monotonic() < deadline, found
            await asyncio.sleep(0.01)

    def entry(self, topic=VOLUMES):
        return of_master(self.host, topic)[1]

    async def until_watching(self, *resources):
        await until(lambda: all(self.cluster.watches[each] for each in resources))


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.setattr(master, "REST", 0.005)
    monkeypatch.setattr(master, "PATIENCE", 60)
    with fake_cluster(tmp_path, monkeypatch) as cluster:
        cluster.add_node("node-1")
        cluster.add_node("node-2")
        found = World(cluster)
        await found.record_nodes()
        async with keep_connections():
            yield found
        for task in found.tasks:
            task.cancel()
        await asyncio.gather(*found.tasks, return_exceptions=True)


async def test_workloads_are_watched_only_while_there_are_volumes(world):
    world.parts.start("master")
    await world.until_watching("persistentvolumes")
    assert set(world.cluster.lists) == {"persistentvolumes"}
    assert await world.volumes() == {}
    assert set(world.cluster.lists) == {"persistentvolumes", "persistentvolumeclaims", "configmaps"}
    assert world.host.published(VOLUMES) == {}
    world.add_volumes("db")
    await until(lambda: world.entry().get("owners") == [TWO.peer.short])
    await world.cluster.delete(CLAIM, "db")
    await world.cluster.delete(VOLUME, "db", "")
    await until(lambda: len(cache.cache_of(world.host)._watches) == 1 and world.entry()["owners"] == [])
    assert world.entry(HEALTH) == {}


async def test_the_volumes_of_one_csi_driver_share_a_note(world):
    world.add_volumes("a", "b", "c", csi={"driver": "many.example"}, local=None)
    world.add_volumes("d", csi={"driver": "one.example"}, local=None)
    world.parts.start("master")
    await until(lambda: world.entry(HEALTH).get("count") == 4)
    assert [row[2] for row in world.entry(HEALTH)["problems"]] == [
        "each of 3 volumes has no backup, because it belongs to the CSI driver many.example",
        "the volume default/d has no backup, because it belongs to the CSI driver one.example",
    ]
    assert world.entry(HEALTH)["more"] == 0


async def test_one_change_among_2000_costs_no_list_and_work_for_one_volume(world, monkeypatch):
    monkeypatch.setattr(master, "REFRESH", 3600)
    names = [f"app-{number}" for number in range(2000)]
    world.add_volumes(*names[1:])
    [mine] = world.add_volumes(names[0], owner=world.host.me)
    world.cluster.add_at_once(deployment(name, name) for name in names)
    world.host.engine = SimpleNamespace(needs_storage_class=True)
    world.parts.start("master")
    await until(lambda: world.entry(HEALTH).get("count") == 2000 and world.parts.storage_class._class_turn is None)
    described, judged = [], []
    for module, name, calls in ((discovery, "describe", described), (summary, "summarize", judged)):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *given, real=real, calls=calls: calls.append(1) or real(*given))
    world.cluster.lists.clear()
    first = world.entry()

    async def change(kind, namespace, fields):
        before = world.entry()["version"]
        await world.api.patch(kind, namespace, names[0], fields)
        await until(lambda: world.entry()["version"] != before)

    await change(CLAIM, "default", {"metadata": {"annotations": {BACKUP: "live"}}})
    await change(VOLUME, "", {"spec": {"local": {"path": "/moved"}}})
    await change(
        "apps/v1/Deployment", "default", deployment(names[0], names[0], container={"livenessProbe": {"exec": {}}})
    )
    key = report_key(mine["spec"]["claimRef"]["uid"])
    world.host.publish(REPORTS, {key: [1, 2**34, TWO.peer.short, "", "", ""]})
    await until(lambda: world.entry(HEALTH)["recent"] == 1)
    assert world.entry(HEALTH)["until"] == 2**34 + REPORT_MARGIN
    assert (world.cluster.lists, len(described), len(judged)) == ({}, 3, 4)
    changed = [owner for owner, version in world.entry()["versions"].items() if version != first["versions"][owner]]
    assert changed == [world.host.me.peer.short]


async def test_claims_that_share_a_pod_or_a_template_form_groups(world):
    world.add_volumes("data", "wal", "config", "export", "alone", "a-old")
    world.add_volumes("cache", metadata={"annotations": {BACKUP: "no"}})
    world.add_volumes("a-scratch", metadata={"ownerReferences": [{"kind": "Pod"}]})
    world.add_volumes("a-nfs", local=None, nfs={"path": "/"})
    await world.cluster.add(
        deployment("db", "data", "wal", "cache", "config", "a-scratch", "a-nfs", read_only=["config"]),
        workload("CronJob", "report", template("report", "config", "export")),
        deployment("other", "alone", "a-nfs"),
        pod("migration", template("migration", "a-old", "data"), status={"phase": "Succeeded"}),
    )
    single = dict.fromkeys(("alone", "a-old", "a-scratch", "a-nfs"), "")
    await world.until_field(
        "group", single | dict.fromkeys(("data", "wal", "config", "export", "cache"), "default/cache")
    )
    frozen = dict.fromkeys(("data", "wal"), "default/data") | dict.fromkeys(("config", "export"), "default/config")
    await world.until_field("freeze_group", single | frozen | {"cache": ""})
    await world.cluster.delete("apps/v1/Deployment", "db")
    await world.until_field("group", single | frozen | dict.fromkeys(("data", "wal", "cache"), ""))


async def test_a_group_survives_its_pods_and_a_command_does_not(world):
    world.add_volumes("data-db-0", "wal-db-0", "data-db-1")
    probed = {"container": {"livenessProbe": {"periodSeconds": 2}}}
    running = template("db", "data-db-0", "wal-db-0", container={"livenessProbe": {"failureThreshold": 1}})
    annotated = pod("db-0", running, "StatefulSet db", annotations={"kairos.io/backup-command": "sync"})
    await world.cluster.add(stateful_set("db", ["data", "wal"], **probed), annotated)
    await world.until_field("has_command", {"data-db-0": True, "wal-db-0": True, "data-db-1": False})
    await world.until_field("freeze_ms", {"data-db-0": 800, "wal-db-0": 800, "data-db-1": 4000})
    await world.cluster.delete("Pod", "db-0")
    await world.until_field("freeze_ms", dict.fromkeys(("data-db-0", "wal-db-0", "data-db-1"), 4000))
    found = [(each["group"], each["has_command"]) for each in (await world.volumes()).values()]
    assert found == [("default/data-db-0", False), ("", False), ("default/data-db-0", False)]


async def test_a_fresh_answer_describes_the_group_and_only_real_nodes(world):
    world.host.others = [TWO, PRETENDER]
    world.add_volumes("data", "wal")
    selector = {"kubernetes.io/hostname": "node-2"}
    await world.cluster.add(
        deployment("db", "data", "wal"), pod("debug", template("debug", "wal", nodeSelector=selector))
    )
    reply = await world.ask(claim="default/data", is_fresh=True)
    assert [[each["claim"] for each in reply[key]] for key in ("volumes", "group")] == [
        ["default/data"],
        ["default/wal"],
    ]
    assert reply["workloads"] == [
        {"name": "Deployment default/db", "returns": True, "expects_pod": True},
        {"name": "Pod default/debug", "returns": False, "expects_pod": False},
    ]
    found = [(each["peer"], each["takes_pods"], each["suits_pods"], each["why"][:17]) for each in reply["nodes"]]
    assert found == [(str(world.host.me.peer), True, False, "Pod default/debug"), (str(TWO.peer), True, True, "")]
    world.host.others = [replace(TWO, alive=False), PRETENDER]
    assert [each["node"] for each in (await world.ask(claim="default/data", is_fresh=True))["nodes"]] == ["node-1"]


@pytest.mark.parametrize("role", [Role.WORKER, Role.CLUSTER_INIT, Role.HA])
async def test_a_machine_is_joining_until_its_node_is_recorded_and_ready(world, role):
    async def joining():
        return (await world.ask(claim="default/db", is_fresh=True))["joining"]

    new = Member(PeerId(b"\4" * 32), "node-3", "kairos", role=role, node="node-3")
    world.host.others = [replace(each, role=Role.WORKER) for each in (TWO, PRETENDER)] + [new]
    world.add_volumes("db")
    assert await joining() == ["node-3"]
    world.cluster.store.taint("node-2", [{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}])
    assert await joining() == ["node-2", "node-3"]
    world.host.others = [replace(TWO, alive=False), replace(PRETENDER, role=Role.WORKER), replace(new, role=Role.NONE)]
    assert await joining() == []
    world.host.cluster = replace(world.host.cluster, masters=frozenset({world.host.me.peer, PRETENDER.peer}))
    assert await joining() == ["node-2"], "a master gets the Node of its name, whoever has had it"


async def test_polling_the_pods_of_one_replica_needs_no_list(world):
    world.add_volumes("data-db-0", "data-db-1")
    first = pod("db-0", template("db", "data-db-0", nodeName="node-2"), "StatefulSet db")
    pending = {"conditions": [{"type": "PodScheduled", "status": "False", "message": "no room"}]}
    second = pod("db-1", template("db", "data-db-1"), "StatefulSet db", pending)
    await world.cluster.add(stateful_set("db", ["data"], replicas=2), first, second)
    await world.volumes()
    world.cluster.lists.clear()
    assert [(await world.ask(claim=f"default/data-db-{n}", with_pods=True))["pods"] for n in (0, 1)] == [
        {"is_ready": True, "is_scheduled": True, "is_stuck": False, "reason": ""},
        {"is_ready": False, "is_scheduled": False, "is_stuck": True, "reason": "db-1: no room"},
    ]
    assert not world.cluster.lists


async def test_a_new_volume_waits_for_the_record_of_its_node_and_then_names_its_machine(world):
    await world.cluster.delete("ConfigMap", "kairos-nodes", "kube-system")
    world.host.others = [PRETENDER, TWO]
    world.add_volumes("old")
    world.add_volumes("new", is_new=True)
    await world.until_field("machines", {"old": str(TWO.peer), "new": ""})
    await world.until_field("is_stranded", {"old": False, "new": False})
    await world.record_nodes()
    await until(lambda: str(TWO.peer) in json.dumps(world.cluster.store.copy()["records"]["persistentvolumes//new"]))
    world.host.others = [PRETENDER]
    await world.until_field("is_stranded", {"old": True, "new": True})


async def test_only_a_volume_whose_annotation_is_refused_gets_a_finding(world, monkeypatch):
    amend = KubernetesClient.amend
    errors = {"a": EngineError("a webhook denies it"), "c": ApiServerUnavailableError("no answer")}

    async def refusing(api, present, fields):
        if error := errors.get(present["metadata"]["name"]):
            raise error
        await amend(api, present, fields)

    monkeypatch.setattr(KubernetesClient, "amend", refusing)
    monkeypatch.setattr(tracker, "FAILING_AFTER", 0)
    world.add_volumes("a", "b", "c", is_new=True)
    await world.volumes()
    await until(lambda: world.parts.master._tracker.inventory.unrecorded == {"default/a", "default/c"})
    await until(lambda: world.entry(HEALTH).get("problems"))
    [(_, is_wrong, message, _)] = world.entry(HEALTH)["problems"]
    assert (is_wrong, message) == (True, "cannot record the machine of the volume default/a: a webhook denies it")
    errors.clear()
    await until(lambda: not world.entry(HEALTH)["problems"])


def saved(volume, namespace="kube-system"):
    metadata = {"namespace": namespace, "name": "saved", "labels": {SAVED: "true"}}
    return {"kind": "ConfigMap", "metadata": metadata, "data": {"volume": json.dumps(volume)}}


async def test_a_volume_stays_listed_in_whatever_order_a_restore_is_seen(world, monkeypatch):
    monkeypatch.setattr(discovery, "LOST_AFTER", 3600)
    [volume] = world.add_volumes("db")
    before = await world.volumes()
    inventory = world.parts.master._tracker.inventory
    await world.cluster.delete(VOLUME, "db", "")
    await world.api.patch_status(CLAIM, "default", "db", {"phase": "Lost"})
    await until(lambda: inventory.missing_since)
    assert await world.volumes() == before
    await world.cluster.add(saved(volume))
    await world.until_field("is_switching", {"db": True})
    await world.cluster.delete("ConfigMap", "saved", "kube-system")
    await until(lambda: inventory.missing_since)
    assert (await world.volumes())["db"]["is_switching"]
    await world.cluster.add(successor_of(volume, "1 done", (str(world.host.me.peer), "node-1", "node-1")))
    await world.until_field("node", {"db": "node-1"})


async def test_a_new_master_describes_the_saved_volume_and_leaves_its_namesake_alone(world):
    [volume] = world.add_volumes("db")
    await world.cluster.delete(VOLUME, "db", "")
    await world.cluster.add(saved(volume))
    await world.until_field("is_switching", {"db": True})
    [other] = await world.cluster.add(volume_object("db", "node-1", "/other", uid=volume["spec"]["claimRef"]["uid"]))
    world.add_volumes("later")
    await world.until_field("path", {"db": "/data/db", "later": "/data/later"})
    assert world.parts.master._volume_of(volume["spec"]["claimRef"]["uid"]).node == "node-2"
    assert await world.api.get(VOLUME, "", "db") == other


async def test_a_saved_volume_in_another_namespace_is_ignored(world):
    [volume] = world.add_volumes("db")
    await world.cluster.add(saved(volume, "default"))
    assert not (await world.volumes())["db"]["is_switching"]


def controlled_by(uid):
    return {"ownerReferences": [{"kind": "Database", "uid": uid, "controller": True}]}


async def test_the_claims_of_one_controller_on_one_machine_stay_together_while_they_have_no_pod(world):
    world.add_volumes("db", "wal", metadata=controlled_by("shop"))
    world.add_volumes("replica", owner=world.host.me, metadata=controlled_by("shop"))
    world.add_volumes("other", metadata=controlled_by("blog"))
    world.add_volumes("loose-1", "loose-2")
    apart = dict.fromkeys(["db", "wal", "replica", "other", "loose-1", "loose-2"], "")
    together = apart | {"db": "default/db", "wal": "default/db"}
    await world.until_field("group", together)
    await world.until_field("freeze_group", together)
    await world.cluster.add(pod("db", template("db", "db")))
    await world.until_field("group", apart)
    await world.cluster.delete("Pod", "db")
    await world.until_field("group", together)


async def test_a_volume_is_static_unless_a_provisioner_has_created_it(world):
    world.add_volumes("by-hand", "provided")
    await world.api.patch(VOLUME, "", "provided", {"metadata": {"annotations": {PROVISIONED_BY: "example.com/disks"}}})
    assert (await world.ask(claim="default/by-hand"))["volumes"][0]["is_static"]
    assert not (await world.ask(claim="default/provided"))["volumes"][0]["is_static"]


async def test_a_claim_is_lost_only_if_it_was_bound(world, monkeypatch):
    monkeypatch.setattr(discovery, "LOST_AFTER", 0)
    lost = claim_object("lost", volumeName="gone") | {"status": {"phase": "Lost"}}
    await world.cluster.add(lost, claim_object("early", volumeName="soon") | {"status": {"phase": "Bound"}})
    [volume] = (await world.volumes()).values()
    assert (volume["is_lost"], volume["name"], volume["path"], volume["machines"]) == (True, "gone", "", "")
    world.add_volumes("db")
    await world.until_field("is_lost", {"lost": True, "db": False})
    await world.cluster.delete(VOLUME, "db", "")
    await world.until_field("is_lost", {"lost": True, "db": True})


async def test_a_claim_is_lost_three_seconds_after_its_volume(world, monkeypatch):
    now = 100.0
    monkeypatch.setattr(tracker, "time", SimpleNamespace(monotonic=lambda: now))
    world.add_volumes("db")
    await world.until_field("is_lost", {"db": False})
    tracked = world.parts.master._tracker
    await world.cluster.delete(VOLUME, "db", "")
    await until(lambda: tracked.inventory.missing_since)
    now = 102.9
    tracked.update()
    assert not (await world.volumes())["db"]["is_lost"]
    now = 103.0
    await world.until_field("is_lost", {"db": True})


@pytest.mark.parametrize("resource", ["persistentvolumes", "persistentvolumeclaims", "configmaps", "pods", "nodes"])
async def test_a_failing_list_fails_the_status_and_never_looks_like_no_volumes(world, monkeypatch, resource):
    monkeypatch.setattr(cache, "FAILING_AFTER", 0)
    world.add_volumes("db")
    world.host.publish(VOLUMES, {"version": "of the last run", "owners": [TWO.peer.short]})
    world.cluster.broken.add(resource)
    world.parts.start("master")
    await until(lambda: world.entry(HEALTH))
    [(claim, is_wrong, message, _)] = world.entry(HEALTH)["problems"]
    assert (claim, is_wrong, "the disk is on fire" in message) == ("", True, True)
    assert world.entry() == {"owners": [TWO.peer.short]}
    with monkeypatch.context() as impatient:
        impatient.setattr(master, "PATIENCE", 0)
        with pytest.raises(EngineError, match="cannot list"):
            await world.ask(only_mine=True)
    waiting = asyncio.create_task(world.ask(is_fresh=True))
    world.cluster.broken.clear()
    assert len((await waiting)["volumes"]) == 1
    await until(lambda: "version" in world.entry() and world.entry(HEALTH)["problems"] == [])


async def test_a_master_that_cannot_list_gives_way_to_one_that_can(world, monkeypatch):
    monkeypatch.setattr(cache, "FAILING_AFTER", 0)
    world.host.cluster = replace(world.host.cluster, masters=frozenset({world.host.me.peer, TWO.peer}))
    world.cluster.broken.add("persistentvolumes")
    world.parts.start("master")
    await until(lambda: world.entry(HEALTH))
    world.host.topics[VOLUMES][TWO.peer] = {"version": "1", "owners": []}
    world.host.wake()
    await until(lambda: list(world.host.published(VOLUMES)) == [TWO.peer])
    assert not world.host.published(HEALTH)


async def test_large_claims_and_a_greedy_pod_affect_no_other_volume(world):
    world.add_volumes(*(f"notes-{number}" for number in range(6)), metadata={"annotations": {BACKUP: "<" * 250_000}})
    world.add_volumes("shop")
    await world.cluster.add(pod("greedy", template("greedy", *(f"claim-{number}" for number in range(300)))))
    assert len(await world.volumes()) == 7
    await until(lambda: world.entry(HEALTH))
    [(claim, is_wrong, message, _)] = world.entry(HEALTH)["problems"]
    assert (claim, is_wrong, message.partition(":")[0]) == ("", False, "cannot read the Pod default/greedy")


async def test_a_claim_with_too_many_workloads_is_named_and_leaves_its_group(world, monkeypatch):
    monkeypatch.setattr(applications, "MAX_USERS", 2)
    world.add_volumes("busy", "data", "wal")
    finished = [pod(f"job-{number}", template("job", "busy"), status={"phase": "Failed"}) for number in range(20)]
    await world.cluster.add(deployment("db", "busy", "data", "wal"), deployment("web", "busy"), *finished)
    await world.until_field("group", dict.fromkeys(("busy", "data", "wal"), "default/busy"))
    await world.cluster.add(deployment("third", "busy"))
    await world.until_field("group", {"busy": "", "data": "default/data", "wal": "default/data"})
    await until(lambda: "the volume default/busy: it has 3 workloads" in str(world.entry(HEALTH)))
    assert len((await world.ask(claim="default/data", is_fresh=True))["group"]) == 1
    await world.cluster.delete("apps/v1/Deployment", "third")
    await world.until_field("group", dict.fromkeys(("busy", "data", "wal"), "default/busy"))
    await until(lambda: world.entry(HEALTH)["problems"] == [])


async def test_a_deletion_between_two_pages_hides_no_other_volume(world):
    names = [f"db-{number:03}" for number in range(PAGE + 1)]
    world.add_volumes(*names)
    await world.cluster.delete(CLAIM, names[0])
    await world.until_field("path", {name: f"/data/{name}" for name in names[1:]})
    page = await world.ask(skip=PAGE, after=f"default/{names[-2]}")
    assert [each["name"] for each in page["volumes"]] == names[-1:]


async def test_the_provisioner_follows_a_claim_from_its_creation_to_its_deletion(world, monkeypatch, tmp_path):
    for module in (directories, provisioner):
        monkeypatch.setattr(module, "ROOT", tmp_path / "local-path")
    world.host.engine = SimpleNamespace(needs_storage_class=True)
    world.parts.start("master")
    await until(lambda: "storageclasses//local-path" in world.cluster.store.copy()["records"])
    claim = claim_object("db", storageClassName="local-path")
    claim["metadata"]["annotations"] = {SELECTED_NODE: "node-1", WANTED_PROVISIONER: PROVISIONER}
    await world.cluster.add(claim)
    await world.until_field("node", {"db": "node-1"})
    name = (await world.volumes())["db"]["name"]
    await world.api.patch_status(VOLUME, "", name, {"phase": "Released"})
    await world.cluster.delete(CLAIM, "db")
    await until(lambda: not (tmp_path / "local-path" / name).exists())


async def test_a_holder_gets_only_the_volumes_that_it_asks_for(world):
    world.add_volumes("one", "two", "three")
    world.parts.start("master")
    await until(lambda: world.entry().get("owners"))
    owners = Owners(world.parts)
    assert (await owners.volumes(["default/one", "default/deleted"])).keys() == {"default/one"}
    assert (await owners.volumes(["default/one", "default/two"])).keys() == {"default/one", "default/two"}
    assert len(await owners.volumes()) == 3
    assert (await world.ask(claims=[7, {}, None]))["volumes"] == []


async def test_a_shared_volume_records_its_new_owner_and_stays_out_of_the_group_of_local_volumes(world):
    world.add_volumes("cache", "config")
    world.add_volumes("photos", owner=world.host.me, nodeAffinity={}, accessModes=["ReadWriteMany"])
    await world.api.create(pod("gallery", template("gallery", "cache", "config", "photos", nodeName=TWO.node)))
    world.parts.start("master")
    await world.until_field("group", {"cache": "default/cache", "config": "default/cache", "photos": ""})
    async with asyncio.timeout(60):
        recorded = ""
        while recorded != f"{TWO.peer},{world.host.me.peer}":
            recorded = (await world.api.get(VOLUME, "", "photos"))["metadata"]["annotations"][MACHINES]
