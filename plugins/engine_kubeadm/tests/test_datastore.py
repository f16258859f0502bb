"""The parts of the datastore that need no Kubernetes. The conformance checks run the rest with a real one."""

import asyncio
import signal
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.bootstrap import Bootstrap
from kairos_engine_kubeadm.control_plane import stop_control_plane
from kairos_engine_kubeadm.engine import KubeadmEngine
from kairos_engine_kubeadm.membership import Membership
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import JoinSecrets

from kairos_core import EngineError, Join, Role, Snapshot
from kairos_sdk.host.trees import delete_trees
from kairos_sdk.service.child_process import ChildProcess
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_testing.plans import NETWORKS, plan_of
from kairos_testing.supervisors import FakeSupervisor

SNAPSHOT = Snapshot(engine="kubeadm", version="v1.34.3", kind="etcd", cluster_uid="uid-1", node_name="edge-1")


async def start_as(name, argument, proc):
    """Start a process with this program name, and list it in a /proc that has only this test's processes."""
    code = ("-SI", "-c", "print(flush=True); input()")
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        name, *code, argument, executable=Path(sys.executable).resolve(), stdin=pipe, stdout=pipe
    )
    await process.stdout.readline()
    (proc / str(process.pid)).symlink_to(f"/proc/{process.pid}")
    return process


async def test_stopping_the_control_plane_ends_only_the_static_pods_of_kubeadm(tmp_path):
    proc, ours = tmp_path / "proc", "--ca-file=/etc/kubernetes/pki/ca.crt"
    proc.mkdir()
    (proc / "self").symlink_to("/proc/self")
    commands = (("kube-apiserver", ours), ("etcd", ours), ("etcd", "--data-dir=/srv/shop"), ("kube-vip", ours))
    processes = [await start_as(name, argument, proc) for name, argument in commands]
    try:
        await stop_control_plane(Disk(paths.HOME, tmp_path), ChildProcess(paths.HOME, tmp_path))
    finally:
        await asyncio.gather(*(process.communicate(b"\n") for process in processes))
    assert [process.returncode for process in processes] == [-signal.SIGKILL, -signal.SIGTERM, 0, 0]


@pytest.mark.parametrize(
    ("snapshot", "message"),
    [(SNAPSHOT, "kubeadm is not installed"), (replace(SNAPSHOT, engine="k3s"), "a k3s cluster")],
)
async def test_a_refused_restore_changes_nothing(tmp_path, snapshot, message):
    datastore = KubeadmEngine(root=tmp_path).datastore()
    with pytest.raises(EngineError, match=message):
        await datastore.restore(tmp_path / "backup", snapshot, plan_of(Role.MASTER, NETWORKS["vpn"]))
    assert list(tmp_path.iterdir()) == []


async def test_a_machine_that_is_not_a_master_takes_no_snapshot(tmp_path):
    with pytest.raises(EngineError, match="only a master"):
        await KubeadmEngine(root=tmp_path).datastore().final_snapshot(tmp_path / "backup")


async def test_removal_deletes_the_keys_and_data_of_earlier_control_planes(tmp_path):
    ours = ("etc/kubernetes/pki.until-1", "var/lib/etcd/member.until-1", "var/lib/etcd/kairos-restore")
    for name in (*ours, "var/lib/etcd/saved-by-hand"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "secret").touch()
    await Bootstrap(Disk(paths.HOME, tmp_path), KubeadmSettings()).erase()
    assert [path.parent.name for path in tmp_path.rglob("secret")] == ["saved-by-hand"]


async def test_a_former_master_keeps_the_keys_and_data_of_linked_directories_from_the_reset(tmp_path, monkeypatch):
    async def reset(disk):
        delete_trees(disk.path(paths.PKI).iterdir())

    monkeypatch.setattr("kairos_engine_kubeadm.bootstrap.reset_node", reset)
    links = [tmp_path / "etc/kubernetes/pki", tmp_path / "var/lib/etcd/member"]
    for link in links:
        link.parent.mkdir(parents=True)
        (tmp_path / link.name).mkdir()
        link.symlink_to(tmp_path / link.name)
        (link / "secret").touch()
    bootstrap = Bootstrap(Disk(paths.HOME, tmp_path), KubeadmSettings())
    bootstrap.save(
        Membership(is_master=True, address="10.1.0.7", ca_hash="", secret="", revocations=0, is_complete=True)
    )
    await bootstrap.prepare(plan_of(Role.WORKER, NETWORKS["vpn"]), JoinSecrets.of_master("a" * 64, "0" * 64))
    for link in links:
        assert list(link.resolve(strict=True).iterdir()) == []
        assert len(list(link.parent.glob(f"{link.name}.until-*/secret"))) == 1


async def test_a_master_that_rejoins_after_a_restore_sets_its_data_aside_once_and_must_join_again(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("kairos_engine_kubeadm.bootstrap.reset_node", lambda disk: asyncio.sleep(0))
    monkeypatch.setattr("kairos_engine_kubeadm.engine.require", lambda name, root: name)
    monkeypatch.setattr("kairos_engine_kubeadm.engine.refuse_foreign", lambda root, intent: None)
    for step in ("converge_kubelet", "run"):
        monkeypatch.setattr(f"kairos_engine_kubeadm.engine.Reconciler.{step}", lambda self: asyncio.sleep(0))
    secrets = JoinSecrets.of_master("a" * 64, "0" * 64)
    bootstrap = Bootstrap(Disk(paths.HOME, tmp_path), KubeadmSettings())
    joined = Membership(
        is_master=True, address="10.1.0.7", ca_hash="0" * 64, secret="a" * 64, revocations=0, is_complete=True
    )
    plan = plan_of(Role.HA, NETWORKS["vpn"], Join("https://10.1.0.8:6443", secrets.master_token()))
    plan = replace(plan, new_cluster="kairos-1/x1", attachment=replace(plan.attachment, node_ip=joined.address))
    member = tmp_path / "var/lib/etcd/member"
    Disk(paths.HOME, tmp_path).write(File(paths.KUBELET_KUBECONFIG, ""))
    for data in ("outdated", "restored"):
        (member / data).mkdir(parents=True)
        bootstrap.save(joined)
        await KubeadmEngine(root=tmp_path, supervisor=FakeSupervisor()).apply(plan)
        assert bootstrap.record().is_complete == (data == "restored")
    assert [each.name for each in member.parent.glob("member.until-*/*")] == ["outdated"]
