"""Which workloads use an image, and which cannot pull theirs. A master's job watches the fake API server."""

import asyncio
import hashlib
import json
from dataclasses import replace

import pytest
from kairos_images import registry, survey
from kairos_images.catalog import CURRENT, PREVIOUS, REGISTRY, Image, key, write_tag
from kairos_images.cli.unused_images import _list_users, unused
from kairos_images.job import ImagesJob, ImagesService
from kairos_images.masters import BATCH, MAX_REPORTED, NotWatchedError, ask_masters, pull_findings
from kairos_images.records import MANAGED_BY, OWNER, manager_of
from kairos_images.settings import NAME, USES
from kairos_images.unpullable import Served, Unpullable
from kairos_images.uses import MAX_USERS, User, Users, Workload

from kairos_core import ClusterInfo, KairosError, Member, PeerId, ProtocolError, SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_core.ledger.entry import MAX_VALUE, pack
from kairos_sdk.blobs.store import Blob
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.peers.messages import MAX_JSON
from kairos_testing.jobs import FakeJobHost, running
from kairos_testing.peer_services import FakeStream
from tests.kubernetes.without_tls import api_server

TAG = f"{REGISTRY}/shop:1"
OTHER = PeerId(b"\1" * 32)
VERSIONS = {"Pod": "v1", "Job": "batch/v1", "CronJob": "batch/v1"}


def image(number, state=PREVIOUS, name="shop:1"):
    files = tuple(Blob(hashlib.sha256(f"{number}{part}".encode()).hexdigest(), 1) for part in ("index", "manifest"))
    return Image(name=name, state=state, time=number, source=OTHER, architectures=(), files=files)


OLD = image(1)
NEW = image(2, CURRENT)


def item(kind, name, reference, owner=None, *, field="containers", **more):
    spec = {field: [{"name": "web", "image": reference}]}
    if field == "volumes":
        spec = {"volumes": [{"name": "model", "image": {"reference": reference}}]}
    template = {"template": {"spec": spec}, "replicas": more.pop("replicas", 1)}
    body = {
        "Pod": {"spec": spec},
        "CronJob": {"spec": {"jobTemplate": {"spec": template}}},
        "ControllerRevision": {"data": {"spec": template}},
    }.get(kind, {"spec": template})
    metadata = {"namespace": "default", "name": name, **more.pop("metadata", {})}
    if owner:
        metadata["ownerReferences"] = [
            {"apiVersion": "apps/v1", "kind": owner[0], "name": owner[1], "controller": True}
        ]
    return {"apiVersion": VERSIONS.get(kind, "apps/v1"), "kind": kind, "metadata": metadata, **body, **more}


def status(**container):
    return {"phase": "Running", "containerStatuses": [{"name": "web", **container}]}


def managed_by(manager, operation="Update", **fields):
    owned = fields or {"f:spec": {"f:template": {"f:spec": {"f:containers": {'k:{"name":"web"}': {"f:image": {}}}}}}}
    return {"managedFields": [{"manager": manager, "operation": operation, "fieldsV1": owned}]}


class Master(FakeJobHost):
    def __init__(self, directory):
        super().__init__(directory)
        self.cluster = ClusterInfo(id="id", generation=1, masters=frozenset({self.me.peer}))
        self.jobs[NAME] = ImagesJob()
        self.signed = {}

    def signed_values(self, prefix):
        return self.signed

    def sign(self, *images):
        values = (write_tag(each.name, {each.state: each}) for each in images)
        self.signed = {key("kairos", "", slot): value for slot, value in enumerate(values)}
        self.wake()

    async def users(self):
        await until(lambda: self.published(USES))
        users = await self.jobs[NAME].library().users()
        return {reference: each.describe() for reference, each in users.items()}

    def advice(self):
        return {each.message: each.remedy for each in self.jobs[NAME].examine() if "cannot pull" in each.message}


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


@pytest.fixture
async def master(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "PORT", 0)
    monkeypatch.setattr(survey, "REST", 0)
    monkeypatch.setattr(survey, "FIRST_LIST", 60)
    monkeypatch.setattr("kairos_images.masters.PATIENCE", 60)
    with api_server(tmp_path) as kubeconfig:
        master = Master(tmp_path / "state")
        master.kubeconfig = SecretStr(kubeconfig)
        master.api = KubernetesClient(kubeconfig, "test")
        async with keep_connections(), running(master.jobs[NAME], master):
            yield master


async def test_each_way_to_name_or_run_an_earlier_image_keeps_it(master):
    images = [image(number) for number in range(10, 22)]
    references = [each.reference for each in images]
    digest_only = f"127.0.0.1:376/shop@{images[1].digest}"
    for_one_cpu = f"{TAG}@sha256:{images[2].files[1].digest}"
    finished = {"conditions": [{"type": "Complete", "status": "True"}]}
    objects = {
        "Deployment default/a": item("Deployment", "a", references[0], replicas=0),
        "StatefulSet default/b": item("StatefulSet", "b", digest_only, field="initContainers"),
        "DaemonSet default/c": item("DaemonSet", "c", for_one_cpu),
        "CronJob default/d": item("CronJob", "d", references[3]),
        "Job default/e (history)": item("Job", "e", references[4], status=finished),
        "Deployment default/f (history)": item("ReplicaSet", "f-1", references[5], ("Deployment", "f"), replicas=0),
        "DaemonSet default/g (history)": item("ControllerRevision", "g-1", references[6], ("DaemonSet", "g")),
        "StatefulSet default/h": item(
            "Pod", "h-0", TAG, ("StatefulSet", "h"), status=status(imageID=f"{REGISTRY}/shop@{images[7].digest}")
        ),
        "Pod default/i": item("Pod", "i", references[8], field="volumes"),
        "Rollout default/j": item("ReplicaSet", "j-1", f"{REGISTRY}/shop:gone@{images[9].digest}", ("Rollout", "j")),
    }
    others = [
        item("Pod", "finished", references[10], status={"phase": "Succeeded"}),
        item("Job", "pull", references[10], metadata={"namespace": "kube-system", "labels": {MANAGED_BY: OWNER}}),
        item("Deployment", "elsewhere", f"ghcr.io/shop@{images[11].digest}"),
        item("ControllerRevision", "odd", "", data={"spec": {"template": {"spec": {"containers": 7}}}}),
    ]
    for each in (*objects.values(), *others):
        await master.api.create(each)
    master.sign(NEW, *images)
    expected = dict(zip(references, [*objects, "", ""], strict=True)) | {NEW.reference: "StatefulSet default/h"}
    assert await master.users() == expected
    listed = await _list_users(master.api, [NEW, *images])
    assert {reference: each.describe() for reference, each in listed.items()} == expected
    assert unused([*images, OLD], listed) == images[10:]


async def test_a_second_tag_of_the_same_image_is_not_in_use(master):
    twin = replace(NEW, name="shop:2")
    await master.api.create(item("Pod", "web", TAG, status=status(imageID=NEW.reference)))
    master.sign(NEW, twin)
    assert await master.users() == {NEW.reference: "Pod default/web", twin.reference: ""}


async def test_a_master_without_images_watches_nothing(master):
    await master.api.create(item("Deployment", "shop", TAG))
    assert (master.jobs[NAME].is_unused, master.topics) == (True, {})


async def test_a_master_without_kubernetes_does_not_call_an_image_unused(master):
    master.sign(NEW)
    assert await master.users() == {NEW.reference: ""}
    master.kubeconfig = None
    with pytest.raises(KairosError, match="does not list the workloads: Kubernetes is not ready"):
        await master.users()


async def test_the_doctor_names_each_reference_that_cannot_be_pulled_with_its_fix(master):
    failing = status(state={"waiting": {"reason": "ImagePullBackOff"}})
    for each in (
        item("Pod", "plain", "shop:1", status=failing),
        item("StatefulSet", "chart", "localhost/shop:1", metadata=managed_by("helm", "Apply")),
        item("Pod", "chart-0", "localhost/shop:1", ("StatefulSet", "chart"), status=failing),
        item("Pod", "from-the-hub", "nginx:1", status=status(imageID="docker.io/library/nginx@sha256:0")),
        item("Pod", "never-pushed", "redis:7", status=failing),
        item("CronJob", "typo", f"{REGISTRY}/shop"),
        item("Deployment", "lost", OLD.reference),
        item("ReplicaSet", "fine-1", OLD.reference, ("Deployment", "fine"), replicas=0),
        item("Deployment", "fine", TAG),
    ):
        await master.api.create(each)
    master.sign(NEW, image(3, CURRENT, "nginx:1"))
    await until(master.advice)
    assert master.advice() == {
        f"Pod default/plain cannot pull shop:1: the pushed image is called {TAG}": (
            f"kubectl set image -n default pod/plain web={TAG}"
        ),
        f"StatefulSet default/chart cannot pull localhost/shop:1: the pushed image is called {TAG}": (
            f"write {TAG} into the values or the manifest that helm applies"
        ),
        f"CronJob default/typo cannot pull {REGISTRY}/shop: it was not pushed, or was removed": (
            "kairos image push shop:latest"
        ),
        f"Deployment default/lost cannot pull {OLD.reference}: no pushed image has this digest": (
            f"kubectl set image -n default deployment/lost web={NEW.reference}"
        ),
    }


@pytest.mark.parametrize(
    ("written", "right"),
    [("localhost/shop:1", "shop:1"), ("Shop:1", "shop:1"), ("ghcr.io/acme/wiki:RC1", "acme/wiki:RC1")],
)
def test_a_name_that_no_push_can_give_is_corrected_in_the_workload(written, right):
    problem = Unpullable.of(Workload("Deployment", "a", "b"), "web", f"{REGISTRY}/{written}", "")
    assert Served([NEW]).finding(problem).remedy == f"kubectl set image -n a deployment/b web={REGISTRY}/{right}"


async def test_the_report_outlasts_the_last_image_until_no_workload_names_one(master):
    created = await master.api.create(item("Deployment", "shop", TAG))
    master.sign(NEW)
    await master.users()
    master.sign()
    await until(master.advice)
    await master.api.remove(created)
    await until(lambda: not master.published(USES))


async def test_a_malformed_question_is_refused(master):
    master.sign(NEW)
    await master.users()
    for images in (None, [["shop:1", 1, True]], [["shop:1", "", True]] * (BATCH + 1)):
        with pytest.raises(ProtocolError):
            await ImagesService().serve(
                FakeStream([json.dumps({"request": "uses", "images": images}).encode()]), master
            )


async def test_only_a_master_that_has_said_it_can_answer_is_believed(tmp_path):
    host = Master(tmp_path)
    host.others = [Member(OTHER, "worker", "kairos")]
    host.topics[USES] = {OTHER: {"unpullable": [["Pod", "a", "b", "c", f"{REGISTRY}/x", ""]], "count": 1}}
    assert not list(pull_findings(host, [NEW]))
    with pytest.raises(NotWatchedError):
        await ask_masters(host, [NEW], None)
    host.cluster = replace(host.cluster, masters=frozenset({OTHER}))
    assert len(list(pull_findings(host, [NEW]))) == 1
    host.others = [Member(OTHER, "master", "kairos", alive=False)]
    with pytest.raises(KairosError, match="no master is online"):
        await ask_masters(host, [NEW], None)


def test_hostile_names_fit_into_an_answer_and_a_report_and_hide_no_other_namespace():
    text = '\x1b"é; $(x)' * 100
    hostile = [Workload.of(text, text, f"{number}{text}") for number in range(100)]
    users = Users.of(User(each, False) for each in hostile)
    assert (len(users.named), users.count, Users.from_json(users.to_json())) == (MAX_USERS, 100, users)
    assert len(json.dumps({"uses": [users.to_json()] * BATCH})) < MAX_JSON
    workloads = [*hostile, Workload("Pod", "z", "victim")]
    report = survey._write_report([Unpullable.of(each, text, text, text) for each in workloads])
    assert len(pack(report)) < MAX_VALUE
    assert len(report["unpullable"]) == MAX_REPORTED
    assert "victim" in [row[2] for row in report["unpullable"]]
    assert not set("\x1b;$ ") & set("".join(report["unpullable"][-1]))


@pytest.mark.parametrize(
    ("metadata", "manager"),
    [
        (managed_by("kubectl-create"), ""),
        (managed_by("kairos-images"), ""),
        (managed_by("kube-controller-manager", **{"f:spec": {"f:replicas": {}}}), ""),
        (managed_by("kubectl", "Apply"), "kubectl"),
        (managed_by("helm"), "helm"),
        (managed_by("argocd-controller"), "argocd-controller"),
        ({"ownerReferences": [{"kind": "Prometheus", "controller": True}]}, "Prometheus"),
    ],
)
def test_only_an_image_that_was_set_by_hand_has_no_manager(metadata, manager):
    assert manager_of({"metadata": metadata}) == manager
