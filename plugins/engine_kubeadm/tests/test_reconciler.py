"""The engine's background work, with scripts in place of kubeadm and kubectl."""

from dataclasses import replace

import pytest
from kairos_engine_kubeadm import KubeadmSettings, etcd, paths, reconciler
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.membership import Action, Membership
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import Address, EngineError, Manifest, Role
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.k3s.in_process import api_server
from kairos_testing.plans import NETWORKS, plan_of
from kairos_testing.supervisors import FakeSupervisor

MASTER = plan_of(Role.MASTER, NETWORKS["vpn"])
NAME_IN_USE = 'kubeadm join failed: a Node with name "a" and status "Ready" already exists in the cluster'
KUBECTL = """#!/bin/sh
case "$2" in
get) printf 'maxPods: 150\\nport: 10250' ;;
patch) cp "${{5#*=}}" {root}/patch ;;
esac
"""


@pytest.fixture
def work(tmp_path):
    disk, settings = Disk(paths.HOME, tmp_path), KubeadmSettings(kubelet={"maxPods": 150})
    for name, script in (("kubectl", KUBECTL.format(root=tmp_path)), ("kubelet", "#!/bin/sh")):
        disk.write(File(f"/usr/bin/{name}", script, 0o755))
    Bootstrap(disk, settings).save(Membership(is_master=True, address="10.1.0.7", is_complete=True))
    return reconciler.Reconciler(MASTER, JoinSecrets.of_plan(MASTER), settings, disk, FakeSupervisor())


async def test_a_master_resets_a_removed_kubelet_key_for_new_nodes_at_once(work, tmp_path):
    work._is_member.set()
    await work.converge_kubelet()
    await work._keep_addons()
    assert not (tmp_path / "patch").exists()
    work.settings = replace(work.settings, kubelet={})
    await work._keep_addons()
    assert "10250" in (tmp_path / "patch").read_text()
    assert "maxPods" not in (tmp_path / "patch").read_text()


async def test_a_failure_of_kubectl_is_an_error_only_while_the_api_server_is_ready(work, tmp_path):
    disk = Disk(paths.HOME, tmp_path)
    disk.write(File("/usr/bin/kubectl", "#!/bin/sh\nexit 1", 0o755))
    work._is_member.set()
    with api_server(tmp_path / "server") as kubeconfig:
        disk.write(File(paths.ADMIN_KUBECONFIG, kubeconfig))
        with pytest.raises(EngineError, match="kubectl apply failed"):
            await work._keep_addons()
    await work._keep_addons()
    disk.write(File("/usr/bin/kubectl", f"#!/bin/sh\necho $@ >> {tmp_path}/calls", 0o755))
    await work._keep_addons()
    assert "apply" in (tmp_path / "calls").read_text()


async def test_a_network_manifest_does_not_take_a_field_from_another_manager(work, tmp_path, caplog):
    conflict = "error: Apply failed with 1 conflict: conflict with sync"
    script = f'#!/bin/sh\ncase "$*" in *--force-conflicts*) ;; *vip.yaml) echo "{conflict}" >&2; exit 1;; esac'
    Disk(paths.HOME, tmp_path).write(File("/usr/bin/kubectl", script, 0o755))
    work.plan = replace(MASTER, attachment=replace(MASTER.attachment, manifests=(Manifest("vip.yaml", "{}"),)))
    work._is_member.set()
    await work._apply_addons()
    assert "vip.yaml is not updated, because it has another manager" in caplog.text


async def test_a_join_waits_for_its_old_node_but_reports_other_failures(work, monkeypatch):
    errors = [NAME_IN_USE, NAME_IN_USE, "kubeadm join failed: no leader"]

    async def run_kubeadm(action):
        raise EngineError(errors.pop(0))

    monkeypatch.setattr(reconciler, "INTERVAL", 0)
    monkeypatch.setattr(work, "_run_kubeadm", run_kubeadm)
    with pytest.raises(EngineError, match="no leader"):
        await work._run_kubeadm_patiently(Action.JOIN)
    assert "previous kubelet" in work.activity


async def test_an_unfinished_join_keeps_its_etcd_data_until_it_has_left_etcd(work, tmp_path, monkeypatch):
    async def refuse(disk, host, verb, body):
        raise OSError("no leader")

    monkeypatch.setattr(etcd, "_call", refuse)
    disk, data = Disk(paths.HOME, tmp_path), "/var/lib/etcd/member/snap/db"
    for name in ("/usr/bin/kubeadm", data, *paths.ETCD_CLIENT):
        disk.write(File(name, "#!/bin/sh", 0o755))
    Bootstrap(disk, work.settings).save(Membership(is_master=True, address="10.1.0.7", secret=work.secrets.secret))
    work.servers = [Address("10.1.0.8", 6443)]
    with pytest.raises(EngineError, match=r"cannot remove .* from etcd.*10.1.0.8: no leader"):
        await work._run_kubeadm(Action.JOIN)
    assert disk.path(data).exists()
