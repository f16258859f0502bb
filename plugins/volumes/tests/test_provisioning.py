"""The StorageClass `local-path`, on one machine that is master and node, with an API server in memory."""

import asyncio
import json
import uuid
from dataclasses import replace
from pathlib import PurePosixPath
from types import SimpleNamespace

import pytest
from kairos_engine_k0s.engine import K0sEngine
from kairos_engine_k3s.engine import K3sEngine
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_volumes.claims import MACHINES, successor_of
from kairos_volumes.cluster import master
from kairos_volumes.cluster.master import Master
from kairos_volumes.cluster.provisioned_claims import KIND, PROVISIONER, SELECTED_NODE
from kairos_volumes.parts import Parts
from kairos_volumes.pods import Mount
from kairos_volumes.provisioning import directories, provisioner
from kairos_volumes.provisioning.provisioner import Provisioner
from kairos_volumes.provisioning.storage_class import IS_DEFAULT, add_class
from kairos_volumes.restore.directories import Replacement
from kairos_volumes.settings import VolumeSettings

from kairos_core import ClusterInfo, EngineError, Member, PeerId
from kairos_core.interfaces.supervision import Supervisor
from kairos_core.kubernetes.objects import kind_of, path_of
from kairos_sdk.errors import OperationError
from kairos_sdk.kubernetes.cache import cache_of
from kairos_sdk.kubernetes.client import Follower, KubernetesClient
from kairos_sdk.kubernetes.tables import key_of
from kairos_testing.jobs import FakeJobHost
from kairos_testing.k3s.objects import _patched
from kairos_testing.volumes import claim_object, volume_object

VOLUME, CLAIM = "PersistentVolume", "PersistentVolumeClaim"
OTHER = Member(PeerId(b"\1" * 32), "node-2", "kairos", alive=False, node="node-2")


class Api(KubernetesClient):
    def __init__(self):
        self._owner, self.objects = "test", {}

    async def _request(self, method, path, body=None, accept=""):
        await asyncio.sleep(0)
        path, is_list, _ = path.partition("?")
        if is_list:
            kind = path.rpartition("/")[2]
            return {"items": [item for key, item in self.objects.items() if key.split("/")[-2] == kind]}
        if method == "POST":
            if (path := f"{path}/{body['metadata']['name']}") in self.objects:
                raise EngineError("it already exists")
            self.objects[path] = {"metadata": {"uid": str(uuid.uuid4())}}
        if method in ("POST", "PATCH"):
            version = {"metadata": {"resourceVersion": uuid.uuid4().hex}}
            self.objects[path] = _patched(_patched(self.objects[path], body), version)
        return self.objects.pop(path, None) if method == "DELETE" else self.objects.get(path)

    async def current(self, item):
        metadata = item["metadata"]
        return self.objects.get(path_of(kind_of(item), metadata.get("namespace", ""), metadata["name"]))


class Cluster:
    def __init__(self, parts, root):
        self.api, self.parts, self.host, self.root = Api(), parts, parts.host, root

    async def reconcile(self):
        keys = [key_of(each) for kind in (CLAIM, VOLUME) for each in await self.api.list(kind)]
        return not await Provisioner(self.parts, self.api).reconcile(keys)

    async def claim(self, node="node-1", **spec):
        """Create a claim, as it is after the scheduler and the volume controller have seen it."""
        await add_class(self.api)
        claim = claim_object("db", storageClassName="local-path", **spec)
        annotations = {SELECTED_NODE: node, "volume.kubernetes.io/storage-provisioner": PROVISIONER}
        return await self.api.create(_patched(claim, {"metadata": {"annotations": annotations}}))

    async def released(self, **changes):
        """Return a volume with a file in it, whose claim is deleted, and its directory."""
        claim = await self.claim()
        assert await self.reconcile()
        await self.api.remove(claim)
        [volume] = await self.api.list(VOLUME)
        name = volume["metadata"]["name"]
        (self.root / name / "data").write_text("precious")
        return await self.api.patch(VOLUME, "", name, {"status": {"phase": "Released"}, **changes}), self.root / name

    async def event(self):
        [event] = await self.api.list("Event")
        return event["message"]

    async def classes(self):
        found = (each["metadata"] for each in await self.api.list(KIND))
        return {each["name"]: "true" in each.get("annotations", {}).values() for each in found}

    async def start_master(self):
        """Run a new agent's master until it waits for changes."""
        for name in ("master", "storage_class", "directories"):
            vars(self.parts).pop(name, None)
        self.parts.start("master")
        for _ in range(200):
            await asyncio.sleep(0)


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    host, root, tasks = FakeJobHost(tmp_path / "state"), tmp_path / "local-path", []
    host.me = Member(host.identity.peer_id, "node-1", "kairos", node="node-1")
    host.cluster = ClusterInfo(id="c", generation=1, masters=frozenset({host.me.peer}))
    host.engine, host.others = SimpleNamespace(needs_storage_class=True), [OTHER]
    group = SimpleNamespace(create_task=lambda work: tasks.append(asyncio.create_task(work)))
    cluster = Cluster(Parts(Supervisor("volumes", host, group), VolumeSettings()), root)
    for module in (directories, provisioner):
        monkeypatch.setattr(module, "ROOT", root)
    monkeypatch.setattr(Master, "connect", lambda _: cluster.api)
    monkeypatch.setattr(cache_of(host), "connect", lambda: cluster.api)
    monkeypatch.setattr(Follower, "_follow", lambda *_: asyncio.Future())
    monkeypatch.setattr(master, "REST", 0)
    monkeypatch.setattr(master, "RESTS", 0)
    records = {}
    for member in (host.me, OTHER):
        labels = {"kubernetes.io/hostname": f"host-of-{member.node}"}
        node = await cluster.api.create({"kind": "Node", "metadata": {"name": member.node, "labels": labels}})
        records[member.node] = json.dumps({"uid": node["metadata"]["uid"], "machine": str(member.peer)})
    metadata = {"namespace": "kube-system", "name": "kairos-nodes"}
    await cluster.api.create({"kind": "ConfigMap", "metadata": metadata, "data": records})
    yield cluster
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def storage_class(name, annotations):
    metadata = {"name": name, "annotations": annotations}
    return {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": metadata, "provisioner": "other"}


async def test_a_deleted_class_does_not_come_back(cluster):
    await cluster.start_master()
    assert await cluster.classes() == {"local-path": True}
    await cluster.api.remove(await cluster.api.get(KIND, "", "local-path"))
    await cluster.start_master()
    assert await cluster.classes() == {}


def test_kubeadm_and_k0s_need_the_class_and_k3s_does_not(tmp_path):
    engines = KubeadmEngine, K0sEngine, K3sEngine
    assert [each(root=tmp_path).needs_storage_class for each in engines] == [True, True, False]


async def test_an_engine_without_the_trait_gets_no_class(cluster):
    cluster.host.engine = SimpleNamespace(needs_storage_class=False)
    await cluster.start_master()
    assert await cluster.classes() == {}


async def test_the_setting_turns_the_class_off(cluster):
    cluster.parts.settings = VolumeSettings(storage_class=False)
    await cluster.start_master()
    assert await cluster.classes() == {}


@pytest.mark.parametrize("annotation", IS_DEFAULT)
async def test_there_is_never_a_second_default(cluster, annotation):
    await cluster.api.create(storage_class("fast", {annotation: "true"}))
    await add_class(cluster.api)
    assert await cluster.classes() == {"fast": True, "local-path": False}


async def test_another_class_with_the_same_name_is_not_changed(cluster):
    theirs = await cluster.api.create(storage_class("local-path", {}))
    await add_class(cluster.api)
    assert await cluster.api.current(theirs) == theirs


@pytest.mark.parametrize(
    ("item", "is_default"), [(claim_object("db"), True), (volume_object("db", "node-1", "/data"), False)]
)
async def test_the_class_becomes_the_default_unless_a_volume_has_no_class(cluster, item, is_default):
    await cluster.api.create(item)
    await cluster.start_master()
    assert await cluster.classes() == {"local-path": is_default}


async def test_two_masters_create_one_volume_that_any_user_can_write(cluster):
    claim = await cluster.claim()
    assert await asyncio.gather(cluster.reconcile(), cluster.reconcile()) == [True, True]
    [volume], [directory] = await cluster.api.list(VOLUME), cluster.root.iterdir()
    assert (cluster.root.stat().st_mode & 0o777, directory.stat().st_mode & 0o777) == (0o700, 0o777)
    assert volume["spec"]["local"] == {"path": str(directory)}
    assert volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
    assert volume["metadata"]["annotations"][MACHINES] == str(cluster.host.me.peer)
    assert "host-of-node-1" in str(volume["spec"]["nodeAffinity"])


async def test_a_claim_gets_no_new_volume_while_a_restore_replaces_its_own(cluster):
    await cluster.claim(volumeName="pvc-gone")
    assert await cluster.reconcile()
    assert not await cluster.api.list(VOLUME)


@pytest.mark.parametrize(
    ("spec", "named"),
    [
        ({"accessModes": ["ReadWriteMany"]}, "ReadWriteMany"),
        ({"volumeMode": "Block"}, "Block"),
        ({"selector": {"matchLabels": {"a": "b"}}}, "selector"),
        ({"dataSource": {"kind": CLAIM, "name": "old"}}, "dataSource"),
    ],
)
async def test_an_unsupported_claim_gets_an_event_and_no_volume(cluster, spec, named):
    await cluster.claim(**spec)
    await cluster.reconcile()
    assert named in await cluster.event()
    assert not await cluster.api.list(VOLUME)


@pytest.mark.parametrize(("node", "why"), [("node-1", "cannot create"), ("node-2", "online"), ("gone", "online")])
async def test_the_scheduler_selects_again_if_a_node_fails(cluster, node, why):
    cluster.root.write_text("not a directory")
    claim = await cluster.claim(node)
    assert not await cluster.reconcile()
    assert SELECTED_NODE not in (await cluster.api.current(claim))["metadata"]["annotations"]
    assert why in await cluster.event()


async def test_a_member_that_only_reports_the_name_of_the_node_gets_no_volume(cluster):
    cluster.host.me = replace(cluster.host.me, node=OTHER.node)
    await cluster.claim(OTHER.node)
    assert not await cluster.reconcile()
    assert not cluster.root.exists()


async def test_only_the_directory_of_a_released_volume_is_deleted(cluster):
    volume, directory = await cluster.released()
    replaced = Replacement(str(directory), "1").replaced
    replaced.mkdir()
    (replaced / "data").write_text("older")
    (directory / "link").symlink_to(replaced)
    assert await cluster.reconcile()
    assert sorted(cluster.root.rglob("*")) == [replaced, replaced / "data"]
    assert await cluster.api.current(volume) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"status": {"phase": "Bound"}},
        {"spec": {"persistentVolumeReclaimPolicy": "Retain"}},
        {"spec": {"local": {"path": "/srv/other"}}},
        {"spec": {"claimRef": {"uid": None}}},
        {"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}},
        {"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "other"}}},
    ],
)
async def test_other_volumes_keep_their_data(cluster, changes):
    volume, directory = await cluster.released(**changes)
    await cluster.reconcile()
    assert (directory / "data").exists()
    assert await cluster.api.current(volume) == volume


async def test_a_volume_keeps_its_data_while_its_claim_exists(cluster):
    volume, directory = await cluster.released()
    await cluster.api.create(_patched(claim_object("db"), {"metadata": {"uid": volume["spec"]["claimRef"]["uid"]}}))
    assert await cluster.reconcile()
    assert (directory / "data").exists()


async def test_a_moved_volume_waits_for_its_new_machine_until_that_is_removed(cluster):
    volume, old_copy = await cluster.released()
    moved = successor_of(volume, "1 done", (str(OTHER.peer), "node-2", "node-2"))
    await cluster.api.remove(volume)
    await cluster.api.create({**moved, "status": {"phase": "Released"}})
    assert not await cluster.reconcile()
    assert await cluster.event() == "node-2: it is offline"
    cluster.host.others = [replace(OTHER, peer=PeerId(b"\2" * 32))]
    assert await cluster.reconcile()
    assert not await cluster.api.list(VOLUME)
    assert (old_copy / "data").exists()


async def test_a_volume_waits_for_a_machine_whose_entries_have_expired_until_its_node_is_deleted(cluster):
    volume, _ = await cluster.released(metadata={"annotations": {MACHINES: str(OTHER.peer)}})
    cluster.host.others = []
    assert not await cluster.reconcile()
    assert (await cluster.event()).startswith("node-2: it is offline")
    await cluster.api.remove({**await cluster.api.get("Node", "", "node-2"), "kind": "Node"})
    assert await cluster.reconcile()
    assert await cluster.api.current(volume) is None


async def test_a_link_in_place_of_the_directory_is_not_followed(cluster, tmp_path):
    _, directory = await cluster.released()
    directory.symlink_to(directory.rename(tmp_path / "elsewhere"))
    assert not await cluster.reconcile()
    assert "is a link" in await cluster.event()
    assert (directory / "data").exists()


async def test_a_mounted_disk_is_not_emptied(cluster, monkeypatch):
    _, directory = await cluster.released()
    monkeypatch.setattr(directories, "mounts_of", lambda _: [Mount("8:1", PurePosixPath("/"), directory / "a", True)])
    assert not await cluster.reconcile()
    assert "Unmount it" in await cluster.event()
    assert (directory / "data").exists()


@pytest.mark.parametrize("request_name", ["create_directory", "delete_directory"])
async def test_a_node_obeys_only_masters_and_only_for_names_of_volumes(cluster, request_name):
    _, directory = await cluster.released()
    with pytest.raises(OperationError, match="only a master"):
        await cluster.parts.handle(OTHER.peer, {"request": request_name, "volume": directory.name})
    for name in ("", ".", str(directory), f"{directory.name}/data", f"{directory.name}.replaced-1", None):
        with pytest.raises(OperationError, match="pvc-UID"):
            await cluster.parts.handle(cluster.host.me.peer, {"request": request_name, "volume": name})
    assert sorted(cluster.root.rglob("*")) == [directory, directory / "data"]


async def test_a_disk_that_is_open_to_all_is_closed_before_it_gets_a_volume(cluster):
    cluster.root.mkdir()
    cluster.root.chmod(0o755)
    await cluster.released()
    assert cluster.root.stat().st_mode & 0o777 == 0o700


async def test_a_disk_that_stays_open_is_a_finding_until_it_is_replaced(cluster, monkeypatch):
    cluster.root.mkdir()
    cluster.root.chmod(0o755)
    monkeypatch.setattr(directories, "CHECK_INTERVAL", 0)
    with monkeypatch.context() as fat:
        fat.setattr(type(cluster.root), "chmod", lambda *_: None)
        cluster.parts.start("directories")
        while not cluster.parts.findings:  # noqa: ASYNC110 - a thread does the work
            await asyncio.sleep(0)
    [finding] = cluster.parts.findings.values()
    assert f"can reach the volumes in {cluster.root}" in finding.message
    while cluster.parts.findings:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert cluster.root.stat().st_mode & 0o777 == 0o700


async def test_a_restore_to_a_new_node_keeps_the_root_private(cluster):
    Replacement(str(cluster.root / "pvc-1"), "1").prepare()
    assert cluster.root.stat().st_mode & 0o777 == 0o700
