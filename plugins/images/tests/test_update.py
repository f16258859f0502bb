"""The decisions of `kairos image update`.

tests/system/applications/test_images_in_use.py runs it on real Kubernetes.
"""

from dataclasses import replace

import pytest
from kairos_images.catalog import CURRENT, PREVIOUS, REGISTRY, Image
from kairos_images.cli import updating
from kairos_images.cli.commands import _images_named
from kairos_images.cli.pulling import LISTED_IMAGES, may_have_earlier
from kairos_images.cli.targets import Goal, obstacle_of, read_target, rollout_progress, why_pods_stay, with_new_digest
from kairos_images.uses import Workload

from kairos_core import ControlError, PeerId
from kairos_sdk.blobs.store import Blob
from kairos_sdk.kubernetes.client import KubernetesClient
from tests.kubernetes.without_tls import api_server

TAG = f"{REGISTRY}/shop:1"
OLD = "sha256:" + "1" * 64
NEW = Image(
    name="shop:1", state=CURRENT, time=1, source=PeerId(bytes(32)), architectures=("amd64",), files=(Blob("2" * 64, 1),)
)
GOAL = Goal(NEW, {OLD})


def deployment(*images):
    containers = [{"name": f"c{number}", "image": image, "args": ["kept"]} for number, image in enumerate(images)]
    return {
        "metadata": {"namespace": "default", "name": "shop"},
        "spec": {"template": {"spec": {"containers": containers}}},
    }


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        (TAG, (True, False)),
        (NEW.reference, (False, False)),
        (f"{TAG}@{OLD}", (False, True)),
        (f"{REGISTRY}/shop@{OLD}", (False, True)),
        (f"{REGISTRY}/shop:2@{OLD}", None),
        (f"{REGISTRY}/shop:10", None),
        (f"{REGISTRY}/shop", None),
        ("shop:1", None),
    ],
)
def test_an_update_concerns_only_the_workloads_of_its_tag(image, expected):
    target = read_target("Deployment", deployment(image), GOAL)
    assert (target and (target.has_plain_tag, target.has_other_digest)) == expected


def test_a_new_digest_changes_no_other_container_or_field():
    patch = with_new_digest("Deployment", deployment("redis:7", TAG, f"{TAG}@{OLD}"), GOAL)
    assert patch["spec"] == deployment("redis:7", TAG, NEW.reference)["spec"]


def test_a_pod_runs_the_image_only_if_its_node_reports_its_digest():
    def pod(image_id):
        status = {"containerStatuses": [{"name": "web", "imageID": image_id}]}
        return {"spec": {"containers": [{"name": "web", "image": TAG}]}, "status": status}

    assert GOAL.is_run_by(pod(f"{REGISTRY}/shop@{NEW.digest}"), ())
    assert not GOAL.is_run_by(pod(""), ())
    assert not GOAL.is_run_by(pod("docker.io/library/shop@sha256:3"), ())
    assert GOAL.is_run_by(pod("docker.io/library/shop@sha256:3"), {"sha256:3"})


def test_a_rollout_is_complete_when_only_new_pods_remain_and_all_are_available():
    done = {"observedGeneration": 2, "replicas": 2, "updatedReplicas": 2, "availableReplicas": 2}
    item = {"metadata": {"generation": 2}, "spec": {"replicas": 2}}
    assert rollout_progress("Deployment", item | {"status": done}) == ""
    for change in ({"observedGeneration": 1}, {"replicas": 3}, {"updatedReplicas": 1}, {"availableReplicas": 1}):
        assert rollout_progress("Deployment", item | {"status": done | change})


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"paused": True}, "kubectl rollout resume -n default deployment/shop"),
        ({"updateStrategy": {"type": "OnDelete"}}, "Delete its pods"),
        ({"updateStrategy": {"rollingUpdate": {"partition": 1}}}, "partition"),
    ],
)
def test_a_controller_that_keeps_its_pods_is_not_waited_for(spec, words):
    assert words in why_pods_stay("StatefulSet", deployment(TAG) | {"spec": spec})


def test_only_a_node_that_may_have_an_earlier_image_pulls():
    def node(*names):
        return {"status": {"images": [{"names": each} for each in names], "nodeInfo": {"architecture": "amd64"}}}

    full = node(*[["other"]] * LISTED_IMAGES)
    assert may_have_earlier(node([f"{REGISTRY}/shop@{OLD}", TAG]), NEW)
    assert may_have_earlier(full, NEW)
    assert not may_have_earlier(full, replace(NEW, architectures=("arm64",)))
    assert not may_have_earlier(node([f"{REGISTRY}/shop@{NEW.digest}", TAG]), NEW)
    assert not may_have_earlier(node(["other"]), NEW)
    assert may_have_earlier(node([f"{REGISTRY}/shop@{OLD}", *(f"{REGISTRY}/shop:{tag}" for tag in "abcd")]), NEW)


def test_a_digest_that_another_tag_names_is_not_replaced():
    earlier = replace(NEW, state=PREVIOUS, files=(Blob("1" * 64, 1),))
    pinned = deployment(f"{REGISTRY}/shop@{OLD}")
    assert read_target("Deployment", pinned, Goal.of(NEW, [NEW, earlier]))
    release = replace(earlier, name="shop:release", state=CURRENT)
    assert not read_target("Deployment", pinned, Goal.of(NEW, [NEW, earlier, release]))


@pytest.mark.parametrize("text", [NEW.reference, f"{REGISTRY}/shop@{NEW.digest}", f"shop@{NEW.id}", TAG])
def test_a_command_takes_an_image_in_each_form_that_a_manifest_or_a_pod_shows(text):
    assert _images_named(text, [NEW, replace(NEW, name="wiki:1")]) == [NEW]


def test_a_rollout_that_a_quota_stops_has_that_reason():
    condition = {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "exceeded quota"}
    item = deployment(TAG) | {"status": {"conditions": [condition]}}
    obstacle = obstacle_of(Workload("Deployment", "default", "shop"), item, [], ())
    assert obstacle.message == "FailedCreate: exceeded quota"
    assert obstacle.subject


@pytest.mark.parametrize(
    ("kind", "old", "subject", "advice"),
    [
        ("StatefulSet", ["uid"], "shop-0", "kubectl delete pod -n default shop-0"),
        ("StatefulSet", [], "shop-0", "kubectl describe"),
        ("DaemonSet", ["uid"], "", "kubectl describe"),
    ],
)
def test_an_old_pod_that_crashes_stops_only_the_rollout_of_a_stateful_set(kind, old, subject, advice):
    owner = {"apiVersion": "apps/v1", "kind": kind, "name": "shop", "controller": True}
    pod = {
        "metadata": {"namespace": "default", "name": "shop-0", "uid": "uid", "ownerReferences": [owner]},
        "status": {"containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]},
    }
    item = deployment(TAG) | {"status": {"desiredNumberScheduled": 1}}
    obstacle = obstacle_of(Workload(kind, "default", "shop"), item, [pod], old)
    assert (obstacle.message, obstacle.subject) == ("shop-0: CrashLoopBackOff", subject)
    assert advice in obstacle.advice


async def test_an_update_of_a_namespace_that_does_not_exist_fails(tmp_path):
    with api_server(tmp_path) as kubeconfig, pytest.raises(ControlError, match="no namespace 'typo'"):
        await updating.Update(KubernetesClient(kubeconfig, "test"), GOAL, "typo", 60).run()
