"""How `apply` and `remove` handle the k3s binary and its images, with a fake init system that records its calls."""

from __future__ import annotations

import json
import platform
from pathlib import Path
from typing import Any

import pytest
from kairos_engine_k3s import K3sEngine, ServerSettings
from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.flannel import BACKEND, SUBNETS
from kairos_engine_k3s.launch import DATA_DIRECTORY, HOME

from kairos_core import Attachment, EngineError, Join, NodePlan, Role, SecretStr
from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.installed_files import Disk
from kairos_testing.supervisors import FakeSupervisor

OLD, NEW = "v1.31.8+k3s1", "v1.32.4+k3s1"
IMAGES = "/var/lib/rancher/k3s/agent/images/k3s-airgap-images-amd64.tar.zst"
PLAN = NodePlan(Role.CLUSTER_INIT, "a", Attachment(node_ip="127.0.0.1"), cluster_token=SecretStr("the-token"))


class ImageCheckingSupervisor(FakeSupervisor):
    """A fake supervisor that also records whether the images exist when it restarts k3s."""

    def __init__(self, root: Path) -> None:
        super().__init__()
        self._images = root / IMAGES.lstrip("/")

    def files(self, service: Service, program: str) -> tuple[File, ...]:
        return (*super().files(service, program), self.environment_file(service, f"/etc/units/{service.name}.env"))

    async def restart(self, service: str) -> None:
        await super().restart(f"{service} with images" if self._images.exists() else service)


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An air-gap install directory. The machine's architecture is faked as x86_64."""
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    (tmp_path / "source").mkdir()
    return tmp_path / "source"


def release(source: Path, version: str) -> None:
    (source / "k3s").write_text(f'#!/bin/sh\necho "${{0##*/}} version {version} (a562d090)"\n')


def engine(tmp_path: Path, **install: Any) -> tuple[K3sEngine, ImageCheckingSupervisor]:
    supervisor = ImageCheckingSupervisor(tmp_path / "root")
    settings = ServerSettings.checked({"install": install})
    return K3sEngine(settings, root=tmp_path / "root", supervisor=supervisor), supervisor


async def test_a_k3s_of_another_version_is_replaced_and_restarted(source: Path, tmp_path: Path) -> None:
    release(source, OLD)
    before, _ = engine(tmp_path, source=source, version=OLD)
    await before.apply(PLAN)
    again, supervisor = engine(tmp_path, source=source, version=OLD)
    await again.apply(PLAN)
    assert supervisor.orders() == ["start k3s"]
    release(source, NEW)
    after, supervisor = engine(tmp_path, source=source, version=NEW)
    await after.apply(PLAN)
    assert supervisor.orders() == ["restart k3s"]
    assert (await after.installed() or "").startswith(NEW)


async def test_a_failed_upgrade_leaves_the_running_k3s_unchanged(source: Path, tmp_path: Path) -> None:
    release(source, OLD)
    before, _ = engine(tmp_path, source=source, version=OLD)
    await before.apply(PLAN)
    after, supervisor = engine(tmp_path, source=source, version=NEW)
    with pytest.raises(EngineError, match=r"is k3s v1\.31\.8.*, not v1\.32"):
        await after.apply(PLAN)
    assert supervisor.orders() == []
    assert (await after.installed() or "").startswith(OLD)


async def test_container_images_are_installed_before_k3s_starts(source: Path, tmp_path: Path) -> None:
    release(source, NEW)
    (source / "k3s-airgap-images-amd64.tar.zst").write_bytes(b"images")
    k3s, supervisor = engine(tmp_path, source=source)
    await k3s.apply(PLAN)
    assert supervisor.orders() == ["restart k3s with images"]
    await k3s.remove()
    left = {str(path.relative_to(tmp_path / "root")) for path in (tmp_path / "root").rglob("*") if path.is_file()}
    assert left == set()


async def test_deleting_unused_images_is_advised_only_without_archives(source: Path, tmp_path: Path) -> None:
    release(source, NEW)
    k3s, _ = engine(tmp_path, source=source)
    await k3s.apply(PLAN)
    assert k3s.image_cleanup().endswith("k3s crictl rmi --prune")
    (source / "k3s-airgap-images-amd64.tar.zst").write_bytes(b"images")
    await k3s.apply(PLAN)
    assert k3s.image_cleanup() == ""
    Disk(HOME, tmp_path / "root").remove(IMAGES)  # only the cache is left
    assert k3s.image_cleanup().endswith("k3s crictl rmi --prune")


async def test_removing_the_engine_restores_the_k3s_binary_that_kairos_replaced(source: Path, tmp_path: Path) -> None:
    theirs = Disk(HOME, tmp_path / "root").path(PROGRAM)
    theirs.parent.mkdir(parents=True)
    release(theirs.parent, OLD)
    theirs.chmod(0o755)
    release(source, NEW)
    k3s, _ = engine(tmp_path, source=source, version=NEW)
    await k3s.apply(PLAN)
    assert (await k3s.installed() or "").startswith(NEW)
    await k3s.remove()
    assert (await k3s.installed() or "").startswith(OLD)
    assert [path.name for path in theirs.parent.iterdir()] == ["k3s"]


async def test_removing_the_engine_deletes_a_partial_download(tmp_path: Path) -> None:
    part = Disk(HOME, tmp_path / "root").path(PROGRAM).with_name(f".k3s.{NEW}.part")
    part.parent.mkdir(parents=True)
    part.write_bytes(b"half of it")
    k3s, _ = engine(tmp_path)
    await k3s.remove()
    assert list(part.parent.iterdir()) == []


@pytest.mark.parametrize(
    ("flags", "has_run_flannel", "is_kept"),
    [((), True, False), ((), False, True), (("--flannel-backend=none",), True, True)],
)
async def test_the_old_subnet_file_is_deleted_only_if_k3s_runs_its_own_flannel(
    source: Path, tmp_path: Path, flags: tuple[str, ...], has_run_flannel: bool, is_kept: bool
) -> None:
    release(source, NEW)
    disk, settings = (
        Disk(HOME, tmp_path / "root"),
        ServerSettings.checked({"install": {"source": source}, "args": flags}),
    )
    k3s = K3sEngine(settings, root=disk.root, supervisor=FakeSupervisor())
    await k3s.apply(PLAN)
    disk.write(File(SUBNETS, "FLANNEL_SUBNET=10.42.2.1/24\n"))
    if has_run_flannel:
        disk.write(File(f"{DATA_DIRECTORY}/{BACKEND}", "{}"))
    await k3s.apply(PLAN)
    assert disk.path(SUBNETS).exists()  # k3s keeps running, so it would not write the file again
    join = Join("https://127.0.0.2:6443", SecretStr("the-token"))
    await k3s.apply(NodePlan(Role.WORKER, "a", PLAN.attachment, join=join))
    assert disk.path(SUBNETS).exists() == is_kept


async def test_the_old_subnet_file_is_deleted_before_a_stopped_k3s_starts(source: Path, tmp_path: Path) -> None:
    """A restore stops k3s, and the restored cluster may give this node another subnet."""
    release(source, NEW)
    disk, supervisor = Disk(HOME, tmp_path / "root"), FakeSupervisor()
    k3s = K3sEngine(ServerSettings.checked({"install": {"source": source}}), root=disk.root, supervisor=supervisor)
    await k3s.apply(PLAN)
    disk.write(File(SUBNETS, "FLANNEL_SUBNET=10.42.2.1/24\n"))
    disk.write(File(f"{DATA_DIRECTORY}/{BACKEND}", "{}"))
    supervisor.runs = False
    await k3s.apply(PLAN)
    assert supervisor.orders()[-1] == "start k3s"
    assert not disk.path(SUBNETS).exists()


@pytest.mark.parametrize(("known", "order"), [("10.1.0.2:6443", "start"), ("10.1.0.3:6443", "restart")])
async def test_a_worker_restarts_for_another_server_only_if_k3s_does_not_know_it(
    source: Path, tmp_path: Path, known: str, order: str
) -> None:
    def plan_for(server: str) -> NodePlan:
        return NodePlan(Role.WORKER, "a", Attachment(), join=Join(f"https://{server}:6443", SecretStr("the-token")))

    release(source, OLD)
    await engine(tmp_path, source=source)[0].apply(plan_for("10.1.0.1"))
    balancer = json.dumps({"ServerURL": "https://10.1.0.1:6443", "ServerAddresses": ["10.1.0.1:6443", known]})
    Disk(HOME, tmp_path / "root").write(File(f"{DATA_DIRECTORY}/agent/etc/k3s-agent-load-balancer.json", balancer))
    restarted, supervisor = engine(tmp_path, source=source)
    await restarted.apply(plan_for("10.1.0.2"))
    assert supervisor.orders() == [f"{order} k3s-agent"]


@pytest.mark.parametrize(
    ("first", "has_joined", "order"),
    [("192.168.1.110", True, "start"), ("192.168.1.110", False, "restart"), ("10.1.0.1", True, "start")],
)
async def test_a_worker_changes_from_the_elastic_ip_to_the_vpn_only_if_it_has_not_joined(
    source: Path, tmp_path: Path, first: str, has_joined: bool, order: str
) -> None:
    plan = NodePlan(Role.WORKER, "a", Attachment(), join=Join(f"https://{first}:6443", SecretStr("the-token")))
    release(source, OLD)
    await engine(tmp_path, source=source)[0].apply(plan)
    if has_joined:
        Disk(HOME, tmp_path / "root").write(File(f"{DATA_DIRECTORY}/agent/kubelet.kubeconfig", ""))
    restarted, supervisor = engine(tmp_path, source=source)
    join = Join("https://192.168.1.110:6443", SecretStr("the-token"), vpn_server="https://10.1.0.1:6443")
    await restarted.apply(NodePlan(Role.WORKER, "a", Attachment(), join=join))
    assert supervisor.orders() == [f"{order} k3s-agent"]
