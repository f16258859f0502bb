"""A deployment waits for its Nodes and its DNS pod. The fake API server has no controllers, so the tests play them."""

import json
import os
import subprocess
import time
from types import SimpleNamespace

import pytest
from kairos_deploy import observation
from kairos_deploy.first_pods import SELECTOR
from kairos_deploy.machine import AgentStatus, Machine
from kairos_deploy.observation import Observation
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import remote_functions

from kairos_testing.k3s.api import Api
from tests.kubernetes.fake_cluster import READY, fake_cluster

IMAGE = "rancher/mirrored-coredns-coredns:1.12.1"
LABELS = {"k8s-app": "kube-dns"}
SPEC = {
    "containers": [{"name": "coredns", "image": IMAGE}],
    "tolerations": [{"key": "CriticalAddonsOnly", "operator": "Exists"}],
}
UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"
NO_PAUSE = 'failed to get sandbox image "rancher/mirrored-pause:3.6": failed to pull image: no such host'
NO_FLANNEL = "failed to setup network for sandbox: open /run/flannel/subnet.env: no such file or directory"
TOO_MANY = f'Failed to pull image "{IMAGE}": 429 Too Many Requests - Server message: toomanyrequests'
STEP = 30.0


def node(name="node-1", address="10.1.0.1", *, ready="True", taints=(), flags=None, **spec):
    annotations = {} if flags is None else {"k3s.io/node-args": json.dumps(["server", *flags])}
    return {
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"taints": [{"key": key, "effect": "NoSchedule"} for key in taints], **spec},
        "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "conditions": [{"type": "Ready", "status": ready, "message": "the kubelet's words"}],
            "nodeInfo": {"kubeletVersion": "v1.34.3" if flags is None else "v1.36.4+k3s1"},
        },
    }


def waiting(reason, message=""):
    return {"phase": "Pending", "containerStatuses": [{"state": {"waiting": {"reason": reason, "message": message}}}]}


CREATING = waiting("ContainerCreating")
BACK_OFF = waiting("ImagePullBackOff", f'Back-off pulling image "{IMAGE}"')
RUNNING = {"phase": "Running", "conditions": [{"type": "Ready", "status": "False", "reason": "ContainersNotReady"}]}
UNSCHEDULED = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]}


class Scene:
    """A cluster, a deployed machine, and a clock. Each pause of deploy takes STEP seconds, and runs what is due."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.nodes = [node(flags=())]
        self.findings = []
        self.machine = Machine(SimpleNamespace(destination="pi@one", step=self.examine), 6)
        self.machine.status = AgentStatus(role="master", name="node-1", address="10.1.0.1")
        self.now = 0.0
        self.pod_age = 0.0
        self.due = {}
        self.has_cluster = False
        self.imports_until = 0.0
        self.has_other_pod = True

    async def examine(self, step, timeout):
        if step == "image_import":
            return [("has", "import")] if self.now < self.imports_until else []
        return [("findings", json.dumps(self.findings))]

    async def pause(self, _seconds):
        self.now += STEP
        if change := self.due.pop(self.now, None):
            await change()

    async def add_dns(self, status=None, *events, replicas=1, on="node-1"):
        metadata = {"namespace": "kube-system", "name": "coredns", "labels": LABELS}
        spec = {"replicas": replicas, "template": {"metadata": {"labels": LABELS}, "spec": SPEC}}
        await self.cluster.add({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec})
        if status is None:
            return
        spec = SPEC if status is UNSCHEDULED else {**SPEC, "nodeName": on}
        [pod] = await self.cluster.add({"kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
        for second, (reason, message) in enumerate(events):
            event = {"kind": "Event", "metadata": {"namespace": "kube-system", "name": f"event-{second}"}}
            event |= {"reason": reason, "message": message, "lastTimestamp": f"2026-01-01T00:00:0{second}Z"}
            await self.cluster.add({**event, "involvedObject": {"uid": pod["metadata"]["uid"]}})

    async def set_status(self, status):
        await self.cluster.api.patch_status("Pod", "kube-system", "coredns", {"containerStatuses": None, **status})

    async def wait(self, timeout=900):
        if self.has_other_pod and not await self.cluster.api.get("Pod", "default", "shop"):
            pod = {"kind": "Pod", "metadata": {"namespace": "default", "name": "shop"}, "spec": {"nodeName": "node-1"}}
            await self.cluster.add({**pod, "status": {**READY, "podIP": "10.42.0.9"}})
        bridge = SimpleNamespace(api="unix:///nowhere", shell_command=lambda words: f"kairos {words}")
        await Observation([self.machine], bridge, has_cluster=self.has_cluster).wait(timeout)

    async def failure(self, timeout=900):
        with pytest.raises(DeployError) as caught:
            await self.wait(timeout)
        return str(caught.value)


@pytest.fixture
def scene(tmp_path, monkeypatch):
    with fake_cluster(tmp_path, monkeypatch) as cluster:
        scene = Scene(cluster)
        clock = SimpleNamespace(monotonic=lambda: scene.now, time=lambda: time.time() + scene.pod_age)
        monkeypatch.setattr(observation, "time", clock)
        monkeypatch.setattr(observation, "sleep", scene.pause)
        monkeypatch.setattr(observation, "fetch_kubeconfig", lambda _: cluster.host.kubeconfig.get_secret_value())
        monkeypatch.setattr(Api, "nodes", lambda _: {"items": [{**each} for each in scene.nodes]})
        yield scene


async def test_a_working_cluster_ends_the_wait_at_once_although_another_node_is_offline(scene, capsys):
    scene.nodes += [node("node-2", "10.1.0.2", ready="Unknown"), node("former", "10.1.0.1", ready="Unknown")]
    await scene.add_dns(READY)
    await scene.wait()
    assert (scene.now, capsys.readouterr().out) == (0, "")


@pytest.mark.parametrize("flags", [None, ("--disable", "coredns"), ("--disable", "traefik,coredns")], ids=range(3))
async def test_a_cluster_without_dns_is_not_waited_for(scene, flags, capsys):
    scene.nodes = [node(flags=flags)]
    await scene.wait()
    assert (scene.now, capsys.readouterr().out) == (0, "")


async def test_dns_that_is_scaled_to_zero_is_not_waited_for(scene):
    await scene.add_dns(replicas=0)
    await scene.wait()
    assert scene.now == 0


async def test_deploy_waits_until_k3s_has_created_its_dns_and_the_pod_is_ready(scene):
    scene.due = {30: lambda: scene.add_dns(CREATING), 600: lambda: scene.set_status(READY)}
    await scene.wait()
    assert scene.now == 600


async def test_dns_that_k3s_never_creates_is_a_warning(scene, capsys):
    await scene.wait()
    assert capsys.readouterr().out.splitlines()[-1].startswith("Warning: k3s has not created CoreDNS")


@pytest.mark.parametrize("address", ["10.1.0.1", "192.168.1.5"], ids=("by address", "by name"))
async def test_a_node_that_is_no_longer_ready_is_waited_for(scene, address):
    scene.nodes = [node(address=address, ready="False")]
    assert "node node-1: the kubelet's words" in await scene.failure()
    assert scene.now > 300


@pytest.mark.parametrize(
    ("status", "events", "seconds", "words"),
    [
        (waiting("ErrImagePull", "no such host"), (), 90, ("no such host", f"cannot pull {IMAGE}")),
        (BACK_OFF, (), 90, (f"cannot pull {IMAGE}", "kairos upgrade kubernetes v1.36.4+k3s1 --images")),
        (BACK_OFF, (("Pulling", ""), ("Failed", TOO_MANY), ("Failed", "Error")), 90, ("429", "limits anonymous")),
        (CREATING, (("FailedCreatePodSandBox", NO_PAUSE),), 90, ("cannot pull rancher/mirrored-pause:3.6",)),
        (waiting("CreateContainerError", "exec: permission denied"), (), 90, ("permission denied", "SELinux")),
        (CREATING, (("FailedCreatePodSandBox", NO_FLANNEL),), 180, ("subnet.env", "kubectl describe pods")),
        (waiting("CrashLoopBackOff", "back-off \x1b[2J"), (), 180, ("CrashLoopBackOff", "kubectl logs")),
        (RUNNING, (("Unhealthy", "Readiness probe failed: 503"),), 180, ("probe failed: 503", "missing route")),
        (UNSCHEDULED, (), 300, ("0/1 nodes", "kubectl describe nodes")),
        (None, (), 300, ("its pod is not created yet",)),
    ],
    ids=range(10),
)
async def test_a_failing_dns_pod_fails_the_deployment_with_its_reason_and_a_fix(scene, status, events, seconds, words):
    await scene.add_dns(status, *events)
    message = await scene.failure()
    assert [each for each in words if each not in message] == []
    assert "\x1b" not in message
    assert scene.now == seconds + STEP


@pytest.mark.parametrize(
    "state", [(BACK_OFF,), (CREATING, ("FailedCreatePodSandBox", NO_PAUSE))], ids=("image", "sandbox")
)
async def test_a_pull_may_fail_for_as_long_as_k3s_imports_its_images_and_a_little_longer(scene, state, capsys):
    await scene.add_dns(*state)
    scene.imports_until = 600
    scene.due = {660: lambda: scene.set_status(READY)}
    await scene.wait()
    assert capsys.readouterr().out.startswith("Waiting for the cluster's DNS: k3s on node-1 is still importing")


async def test_an_import_that_outlasts_the_timeout_gets_no_advice_to_send_the_images(scene):
    await scene.add_dns(BACK_OFF)
    scene.imports_until = 9000
    message = await scene.failure()
    assert "still importing" in message
    assert "a longer --timeout" in message
    assert "--images" not in message


async def test_an_image_that_is_missing_after_the_import_fails_the_deployment(scene):
    await scene.add_dns(BACK_OFF)
    scene.imports_until = 300
    assert f"cannot pull {IMAGE}" in await scene.failure()
    assert scene.now == 300 + 90 + STEP


@pytest.mark.parametrize("name", ["agent/images/shop.tar", "usb/k3s-airgap-images-arm64.tar.zst"])
def test_a_machine_reports_an_import_while_the_archive_is_open(tmp_path, name):
    # Only this process counts, because a k3s of another test may be importing its images.
    script = remote_functions().replace("/proc/[0-9]*/", f"/proc/{os.getpid()}/")

    def ask():
        return subprocess.check_output(["sh", "-s"], input=f"{script}\nimage_import", text=True)

    archive = tmp_path / name
    archive.parent.mkdir(parents=True)
    with archive.open("w"):
        assert ask() == "kairos:has=import\n"
    assert ask() == ""


async def test_only_k3s_is_advised_to_send_its_images(scene):
    scene.nodes = [node()]
    await scene.add_dns(BACK_OFF)
    assert "import the image into the node's container runtime" in await scene.failure()


async def test_the_failure_has_the_notes_of_the_doctor_on_the_pods_machine(scene):
    note = {"check": "SELinux", "verdict": "note", "code": "selinux-policy-missing"}
    scene.findings = [{**note, "message": "the policy is missing", "remedy": "install it"}]
    await scene.add_dns(waiting("CrashLoopBackOff"))
    assert "On pi@one, the policy is missing. To fix it: install it" in await scene.failure()


async def test_a_pod_on_an_offline_node_is_blamed_on_that_node(scene):
    scene.nodes.append(node("node-2", "10.1.0.2", ready="Unknown"))
    await scene.add_dns(RUNNING, on="node-2")
    assert "node node-2: " in await scene.failure()


@pytest.mark.parametrize("ready", ["True", "Unknown"])
async def test_a_second_run_still_fails_for_the_pod_or_the_node_of_a_named_machine(scene, ready):
    scene.has_cluster = True
    scene.nodes = [node(ready=ready, flags=())]
    await scene.add_dns(BACK_OFF)
    assert "Then run this command again" in await scene.failure()


async def test_a_crashing_pod_gains_no_time_by_running_now_and_then(scene):
    await scene.add_dns(RUNNING)
    states = (RUNNING, waiting("CrashLoopBackOff"))
    scene.due = {STEP * step: lambda step=step: scene.set_status(states[step % 2]) for step in range(1, 30)}
    await scene.failure()
    assert scene.now < 450


@pytest.mark.parametrize(
    ("status", "error"),
    [(CREATING, ("FailedCreatePodSandBox", NO_FLANNEL)), (BACK_OFF, ("Failed", TOO_MANY))],
    ids=("sandbox", "pull"),
)
async def test_a_slow_pull_after_an_error_may_take_the_whole_timeout(scene, status, error):
    await scene.add_dns(status, error, ("Pulling", f'Pulling image "{IMAGE}"'))
    assert "a longer --timeout" in await scene.failure(timeout=600)
    assert scene.now > 600


async def test_after_a_repair_deploy_waits_for_the_kubelets_next_attempt(scene, capsys):
    await scene.add_dns(BACK_OFF)
    scene.pod_age = 3600
    scene.due = {300: lambda: scene.set_status(READY)}
    await scene.wait()
    assert capsys.readouterr().out.count("To try now: kubectl delete pods") == 1


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"taints": ["dedicated"]}, "neither tainted nor cordoned"),
        ({"unschedulable": True}, "neither tainted nor cordoned"),
        ({"taints": [UNINITIALIZED]}, "cloud controller"),
        ({"taints": [UNINITIALIZED], "flags": ["--disable-cloud-controller"]}, "cloud controller"),
        ({"flags": ["--disable-kube-proxy"]}, "kube-proxy"),
    ],
    ids=range(5),
)
async def test_a_pod_that_waits_for_the_users_next_step_is_no_failure(scene, options, words, capsys):
    scene.nodes = [node(**options)]
    await scene.add_dns(UNSCHEDULED)
    await scene.wait()
    assert scene.now == 0
    assert words in capsys.readouterr().out


async def test_a_cluster_that_waits_for_the_users_pod_network_is_no_failure(scene):
    scene.nodes = [node(ready="False", taints=["node.kubernetes.io/not-ready"])]
    scene.machine.status = AgentStatus(role="master", name="node-1", lacks_pod_network=True)
    await scene.add_dns(UNSCHEDULED)
    await scene.wait()
    assert scene.now == 0


@pytest.mark.parametrize(
    "taint", [UNINITIALIZED, "node.kubernetes.io/not-ready", "node.kubernetes.io/disk-pressure", "CriticalAddonsOnly"]
)
async def test_taints_that_the_user_has_not_chosen_or_that_dns_tolerates_excuse_nothing(scene, taint):
    scene.nodes = [node(flags=(), taints=[taint]), node("node-2", "10.1.0.2", taints=["dedicated"])]
    await scene.add_dns(UNSCHEDULED)
    assert "0/1 nodes" in await scene.failure()


async def test_an_api_server_may_fail_for_a_while_but_not_permanently(scene):
    async def recover():
        scene.cluster.broken.clear()

    await scene.add_dns(READY)
    scene.cluster.broken.add("pods")
    assert "the disk is on fire" in await scene.failure()
    scene.due = {scene.now + 60: recover}
    await scene.wait()


async def test_an_invalid_object_is_an_error_and_no_crash(scene):
    scene.nodes[0]["metadata"]["annotations"]["k3s.io/node-args"] = "{"
    assert "invalid object" in await scene.failure()


async def test_the_error_of_a_first_pod_is_shown_only_if_it_lasts(scene, capsys):
    await scene.add_dns(CREATING, ("FailedCreatePodSandBox", "no subnet.env"))
    scene.due = {STEP: lambda: scene.set_status(READY)}
    await scene.wait()
    assert capsys.readouterr().out.splitlines() == ["Waiting for the cluster's DNS"]


async def pods_of_deploy(scene):
    return await scene.cluster.api.list("Pod", SELECTOR)


async def test_a_ready_node_counts_only_once_it_has_imported_its_images_and_started_a_pod(scene, capsys):
    scene.nodes = [node(flags=("--disable", "coredns"))]
    scene.has_other_pod = False
    scene.imports_until = 60
    seen = []

    async def look():
        seen.append([pod["spec"]["nodeName"] for pod in await pods_of_deploy(scene)])

    scene.due = {60: look, 90: look}
    await scene.wait()
    assert (scene.now, seen) == (90, [[], ["node-1"]])
    assert "node-1 is still importing its images" in capsys.readouterr().out
    assert all("deletionTimestamp" in pod["metadata"] for pod in await pods_of_deploy(scene))


async def test_a_node_on_which_no_pod_can_start_fails_the_deployment_with_the_kubelets_reason(scene, monkeypatch):
    scene.nodes = [node(flags=("--disable", "coredns"))]
    scene.has_other_pod = False
    monkeypatch.setattr("kairos_testing.k3s.objects._NEVER_PULLED", CREATING)

    async def fail():
        [pod] = await pods_of_deploy(scene)
        event = {"kind": "Event", "metadata": {"namespace": "kube-system", "name": "event"}}
        event |= {"reason": "FailedCreatePodSandBox", "message": NO_FLANNEL, "lastTimestamp": "2026-01-01T00:00:00Z"}
        await scene.cluster.add({**event, "involvedObject": {"uid": pod["metadata"]["uid"]}})

    scene.due = {30: fail}
    message = await scene.failure()
    assert "no pod can start on node-1" in message
    assert "subnet.env" in message
