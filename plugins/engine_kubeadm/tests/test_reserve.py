"""The memory reserve in the kubelet's arguments. A fake supervisor records the restarts."""

import re

import pytest
from kairos_engine_kubeadm import KubeadmSettings, paths, reconciler
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import Role
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.plans import NETWORKS, plan_of
from kairos_testing.supervisors import FakeSupervisor

MASTER = plan_of(Role.MASTER, NETWORKS["vpn"])
RESERVE = ["--system-reserved=memory=640Mi"]


class Node:
    def __init__(self, root):
        self.disk = Disk(paths.HOME, root)
        self.supervisor = FakeSupervisor()
        self.disk.write(File("/proc/meminfo", "MemTotal: 3884000 kB\n"))

    async def reserves(self, **keys):
        """Write the kubelet's service, and return the reserves in its command."""
        secrets = JoinSecrets.of_plan(MASTER)
        work = reconciler.Reconciler(MASTER, secrets, KubeadmSettings(**keys), self.disk, self.supervisor)
        await work.converge_kubelet()
        return re.findall(r"--\w+-reserved=\S+", self.disk.read("/etc/units/kubelet"))

    def engine(self):
        return KubeadmEngine(root=self.disk.root, supervisor=self.supervisor)


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(reconciler, "require", lambda name, _: name)
    return Node(tmp_path)


async def test_a_master_keeps_the_reserve_of_a_worker_without_a_restart(node):
    assert await node.reserves() == RESERVE
    node.disk.write(File(paths.KUBELET_KUBECONFIG, ""))
    assert await node.reserves() == RESERVE
    assert node.supervisor.orders() == ["restart kubelet", "start kubelet"]
    assert RESERVE[0] in [step.text for step in node.engine().preview(MASTER).steps]


async def test_an_existing_node_gets_only_a_note(node):
    node.disk.write(File(paths.KUBELET_KUBECONFIG, ""))
    assert await node.reserves() == []
    assert "memory-not-reserved" in [each.code for each in node.engine().examine()]


async def test_the_reserve_returns_when_the_user_removes_their_own(node):
    own = {"kubeReserved": {"memory": "1Gi"}}
    assert await node.reserves(kubelet=own) == []
    node.disk.write(File(paths.KUBELET_CONFIG, "kubeReserved: {memory: 1Gi}"))  # as kubeadm does
    assert await node.reserves() == RESERVE


async def test_an_argument_or_the_configuration_from_the_first_master_replaces_the_reserve(node):
    assert await node.reserves(kubelet_args=("--eviction-hard", "memory.available<1Gi")) == []
    node.disk.write(File(paths.KUBELET_CONFIG, "systemReserved: {memory: 1Gi}"))
    assert await node.reserves() == []
