"""Changes of `kubeadm.kubelet` on a node that has joined.

tests/system/rollouts/test_kubernetes_settings.py has a real one.
"""

import pytest
import yaml
from kairos_engine_kubeadm import KubeadmSettings, paths, reconciler
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import Role
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.plans import NETWORKS, plan_of
from kairos_testing.supervisors import FakeSupervisor

MASTER = plan_of(Role.MASTER, NETWORKS["vpn"])
FIRST = {"maxPods": 150, "cgroupDriver": "cgroupfs", "evictionHard": {"nodefs.available": "1Gi"}}
DROP_IN = f"{paths.KUBELET_DROP_INS}/00-kairos.conf"


class Node:
    """A node that joined a cluster whose first master had the keys `FIRST`."""

    def __init__(self, root):
        self.disk, self.supervisor = Disk(paths.HOME, root), FakeSupervisor()
        self.run_kubeadm()

    def run_kubeadm(self):
        self.disk.write(File(paths.KUBELET_CONFIG, yaml.safe_dump(FIRST)))

    async def restarts_with(self, keys):
        settings = KubeadmSettings(kubelet=keys)
        work = reconciler.Reconciler(MASTER, JoinSecrets.of_plan(MASTER), settings, self.disk, self.supervisor)
        await work.converge_kubelet()
        return self.supervisor.orders() == ["restart kubelet"]

    def config(self):
        base, own = (yaml.safe_load(self.disk.read(name) or "{}") for name in (paths.KUBELET_CONFIG, DROP_IN))
        return {key: value for key, value in (base | own).items() if key not in ("apiVersion", "kind")}


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(reconciler, "require", lambda name, _: name)
    return Node(tmp_path)


async def test_keys_that_the_kubelet_already_has_change_nothing(node):
    await node.restarts_with({})
    assert not await node.restarts_with(FIRST)
    assert node.disk.read(DROP_IN) is None


async def test_a_key_overrides_the_first_masters_until_it_is_removed(node):
    await node.restarts_with({})
    assert await node.restarts_with({"maxPods": 200})
    assert node.config() == FIRST | {"maxPods": 200}
    assert not await node.restarts_with({"maxPods": 200})
    assert await node.restarts_with({})
    assert node.config() == FIRST


async def test_keys_with_which_the_node_joined_return_to_their_defaults_also_after_an_upgrade(node):
    await node.restarts_with(FIRST)
    assert await node.restarts_with({})
    assert node.config() == {"cgroupDriver": "systemd"}
    node.run_kubeadm()
    await node.restarts_with({})
    assert node.config() == {"cgroupDriver": "systemd"}
    assert await node.restarts_with(FIRST)
    assert node.config() == FIRST


def test_the_keys_that_last_worked_can_be_used_again(tmp_path):
    good, bad = (KubeadmEngine(KubeadmSettings(kubelet={"maxPods": each}), root=tmp_path) for each in (200, "many"))
    bad.use_arguments(good.arguments())
    assert "many" not in bad.arguments().get_secret_value()
    assert f"--config-dir={paths.KUBELET_DROP_INS}" in [step.text for step in bad.preview(MASTER).steps]
