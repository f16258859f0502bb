"""The end of an upgrade on a master.

tests/system/rollouts/test_kubernetes_upgrade.py runs the real `kubeadm upgrade`.
"""

from unittest.mock import AsyncMock

import pytest
from kairos_engine_kubeadm import health, upgrade
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.membership import Membership
from kairos_engine_kubeadm.paths import HOME, KUBELET_FLAGS, KUBELET_INSTANCE_CONFIG
from kairos_engine_kubeadm.settings import KubeadmSettings

from kairos_core import EngineError, EngineState
from kairos_sdk.engine.health import ServerHealth
from kairos_sdk.engine.node_status import NodeHealth, OwnNode
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk

KUBECTL = """#!/bin/sh
case "$*" in
*kubeletVersion*) printf v1.34.3 ;;
*spec.nodeName=node-1*--output=name) printf '{pods}' ;;
*delete*) echo "$4" >>{deleted} ;;
*ready*) printf true ;;
esac
"""


@pytest.mark.parametrize(
    ("is_master", "pods", "expected"),
    [(True, "pod/kube-proxy-x", ["pod/kube-proxy-x"]), (True, "", []), (False, "pod/kube-proxy-x", [])],
)
async def test_only_a_master_restarts_its_kube_proxy_after_an_upgrade(tmp_path, monkeypatch, is_master, pods, expected):
    monkeypatch.setattr(upgrade, "STATIC_POD_RESTART", 0)
    disk, kubectl, deleted = Disk(HOME, tmp_path), tmp_path / "usr/bin/kubectl", tmp_path / "deleted"
    deleted.touch()
    kubectl.parent.mkdir(parents=True)
    kubectl.write_text(KUBECTL.format(pods=pods, deleted=deleted))
    kubectl.chmod(0o755)
    record = Membership(is_master=is_master, address="192.0.2.1", ca_hash="", secret="", revocations=0)
    Bootstrap(disk, KubeadmSettings()).save(record)
    await upgrade.KubeadmUpgrader(disk, KubeadmSettings(), lambda: "node-1").confirm("v1.34.3")
    assert deleted.read_text().split() == expected


@pytest.mark.parametrize(("is_master", "meanwhile"), [(True, EngineState.STARTING), (False, EngineState.READY)])
async def test_a_master_is_not_ready_until_its_upgrade_is_confirmed_or_fails(
    tmp_path, monkeypatch, is_master, meanwhile
):
    engine = KubeadmEngine(root=tmp_path, supervisor=AsyncMock())
    monkeypatch.setattr(health, "server_health", AsyncMock(return_value=ServerHealth()))
    monkeypatch.setattr(health, "with_server", lambda *_: "kubeconfig")
    monkeypatch.setattr(OwnNode, "health", AsyncMock(return_value=NodeHealth()))
    record, seen = Membership(is_master=is_master, address="192.0.2.1", is_complete=True), []

    async def wait_in_vain(*_):
        seen.append(await engine._health.status(record, None))
        raise EngineError("the kubelet has not started")

    monkeypatch.setattr(upgrade.KubeadmUpgrader, "_wait_for", wait_in_vain)
    with pytest.raises(EngineError, match="has not started"):
        await engine.upgrader().confirm("v1.34.3")
    seen.append(await engine._health.status(record, None))
    assert [each.state for each in seen] == [meanwhile, EngineState.READY]
    assert seen[0].kubeconfig == seen[1].kubeconfig


@pytest.mark.parametrize(("version", "is_older"), [("v1.33.4", True), ("v1.34.1", False)])
async def test_going_back_a_minor_version_removes_what_the_older_kubelet_cannot_read(tmp_path, version, is_older):
    disk, checkpoint = Disk(HOME, tmp_path), "/var/lib/kubelet/cpu_manager_state"
    upgrader = upgrade.KubeadmUpgrader(disk, KubeadmSettings(), lambda: "node-1")
    for name in upgrader.programs:
        disk.write(File(f"/usr/bin/{name}", "#!/bin/sh\necho v1.34.3", 0o755))
        disk.write(File(f"/release/{name}", f"#!/bin/sh\necho {version}", 0o755))
    disk.write(File(checkpoint, "{}"))
    disk.write(File(KUBELET_FLAGS, 'KUBELET_KUBEADM_ARGS="--v=2"'))
    disk.write(File(KUBELET_INSTANCE_CONFIG, "containerRuntimeEndpoint: unix:///run/crio.sock\n"))
    await upgrader.stage(version, {name: disk.path(f"/release/{name}") for name in upgrader.programs})
    await upgrader.switch(version)
    socket = "--container-runtime-endpoint=unix:///run/crio.sock " if is_older else ""
    assert disk.read(KUBELET_FLAGS) == f'KUBELET_KUBEADM_ARGS="{socket}--v=2"'
    assert disk.path(checkpoint).exists() != is_older
    assert await upgrader.installed() == version


async def test_a_machine_whose_kubectl_had_another_version_can_go_back(tmp_path):
    disk = Disk(HOME, tmp_path)
    upgrader = upgrade.KubeadmUpgrader(disk, KubeadmSettings(), lambda: "node-1")
    for name in upgrader.programs:
        disk.write(File(f"/usr/bin/{name}", f"#!/bin/sh\necho v1.33.{9 if name == 'kubectl' else 4}", 0o755))
        disk.write(File(f"/release/{name}", "#!/bin/sh\necho v1.34.3", 0o755))
    for version, names in (("v1.34.3", upgrader.programs), ("v1.33.4", ())):
        await upgrader.stage(version, {name: disk.path(f"/release/{name}") for name in names})
        await upgrader.switch(version)
        assert await upgrader.installed() == version
    upgrader.remove()
    assert list(disk.path("/usr/local/bin").iterdir()) == []
