"""Lists and stops pods through the container runtime. The acceptance tests do so with k3s' real containerd."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from kairos_engine_k3s import running_pods
from kairos_engine_k3s.launch import HOME

from kairos_sdk.datastore.grpc import encode, integers, parts
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

DEPLOYMENT = {"pod-template-hash": "1"}

PODS = {  # the labels, the source, and the path of a mount that the container writes to
    "web": (DEPLOYMENT, "api", "/var/lib/kubelet/pods/web/volumes/kubernetes.io~empty-dir/cache"),
    "wiki": (DEPLOYMENT, "api", "/var/lib/kubelet/pods/wiki/volumes/kubernetes.io~nfs/data"),
    "db": ({"statefulset.kubernetes.io/pod-name": "db"}, "api", "/var/lib/kubelet/pods/db/etc-hosts"),
    "kube-vip": ({}, "file", "/run"),
}


def field(number, value):
    return encode(*[0] * (number - 1), value)


def mapping(number, values):
    return b"".join(field(number, encode(key.encode(), value.encode())) for key, value in values.items())


class Node(FakeSupervisor):
    """k3s with its containerd. Each pod has one container, whose ID is the pod's name and UID."""

    def __init__(self):
        super().__init__()
        self.has_k3s = self.has_containerd = True
        self.grace_periods = {}

    async def stop(self, name):
        self.has_k3s = self.has_containerd = False

    def use_runtime(self, socket):
        self.state.rmdir()
        self.settings.parent.mkdir(parents=True)
        self.settings.write_text(f"cgroupDriver: systemd\ncontainerRuntimeEndpoint: unix://{socket}\n")
        (path := self.disk.path(socket)).parent.mkdir()
        path.touch()

    @asynccontextmanager
    async def run_containerd(self, command, environment, output):
        self.has_containerd = True
        yield None
        self.has_containerd = False

    async def answer(self, socket, method, request):
        if not self.has_containerd and socket.name != "crio.sock":
            raise ConnectionRefusedError
        name = b"".join(parts(request, 1)).decode()
        match method.rpartition("/")[2]:
            case "ListPodSandbox":
                return b"".join(encode(self._sandbox(each)) for each in PODS)
            case "ListContainers":
                grace = mapping(9, {"io.kubernetes.pod.terminationGracePeriod": "45"})
                running = (each.encode() for each in PODS if each not in self.grace_periods)
                return b"".join(encode(grace + encode(each, each, b"", b"", b"", 1)) for each in running)
            case "ContainerStatus":
                return encode(field(14, encode(b"/data", PODS[name][2].encode())))
        assert not self.has_k3s, "the kubelet would start the container again"
        self.grace_periods[name] = integers(request)[2]
        return b""

    def _sandbox(self, name):
        labels, source, _ = PODS[name]
        annotations = mapping(6, {"kubernetes.io/config.source": source})
        return annotations + mapping(5, labels) + encode(name.encode(), encode(name.encode(), name.encode(), b"shop"))


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = Node()
    disk = Disk(HOME, tmp_path)
    disk.remember(service="k3s-agent", data_directory="/var/lib/rancher/k3s")
    node.state = disk.path(running_pods.STATE)
    node.settings = disk.path(f"/var/lib/rancher/k3s/{running_pods.KUBELET_SETTINGS}")
    node.disk = disk
    node.state.mkdir(parents=True)
    node.pods = running_pods.K3sRunningPods(disk, node, asyncio.Lock())
    monkeypatch.setattr("kairos_sdk.engine.container_runtime.call_socket", node.answer)
    monkeypatch.setattr(running_pods, "child_of_agent", node.run_containerd)
    return node


async def test_k3s_keeps_running_unless_a_pod_must_stop(node):
    assert await node.pods.uids() == {"web", "wiki", "db"}
    await node.pods.stop(["web", "gone"], except_replicas=True)
    assert (node.has_k3s, node.grace_periods) == (True, {})


async def test_pods_get_their_grace_period_while_no_kubelet_runs_and_replicas_can_be_spared(node):
    await node.pods.stop(PODS, except_replicas=True)
    assert node.grace_periods == {"wiki": 45, "db": 45}
    await node.pods.stop(PODS)
    assert node.grace_periods == {"wiki": 45, "db": 45, "web": 45}
    assert not node.has_containerd, "it would keep k3s from starting its own"


async def test_another_runtime_stops_its_pods_while_k3s_is_stopped(node):
    node.use_runtime("/run/crio/crio.sock")
    assert await node.pods.uids() == {"web", "wiki", "db"}
    await node.pods.stop(["db"])
    assert (node.has_k3s, node.grace_periods) == (False, {"db": 45})


async def test_the_pods_of_docker_are_unknown(node):
    node.use_runtime("/run/k3s/cri-dockerd/cri-dockerd.sock")
    assert await node.pods.uids() is None
