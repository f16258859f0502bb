"""Changing the version of k0s."""

import pytest
from kairos_engine_k0s import K0sEngine
from kairos_engine_k0s.settings import WorkerSettings

from kairos_core import EngineState, Role
from kairos_testing.k0s import install_fake_k0s
from kairos_testing.machines import reached

NEW = "v1.34.3+k0s.0"


@pytest.mark.integration
async def test_a_version_switch_restarts_k0s_with_the_new_binary_and_images(machine, tmp_path):
    node = machine("a")
    engine, plan = node.engine(), node.plan(Role.MASTER)
    upgrader, original = engine.upgrader(), await engine.installed()
    await engine.apply(plan)
    await reached(engine, EngineState.READY)
    before, images = node.pid(), tmp_path / "bundle"
    images.write_text("layers")
    assert upgrader.release_name("1.34.3") == NEW
    assert [file.path for file in upgrader.release_files(NEW, "arm64")] == [
        f"{NEW}/k0s-{NEW}-arm64",
        f"{NEW}/k0s-airgap-bundle-{NEW}-arm64",
    ]

    await upgrader.stage(NEW, {"k0s": install_fake_k0s(tmp_path / "new", node.root, version=NEW), "images.tar": images})
    await upgrader.switch(NEW)
    await engine.apply(plan)
    await reached(engine, EngineState.READY)
    assert (await engine.installed(), node.pid() != before) == (NEW, True)
    assert [path.read_text() for path in (node.root / "var/lib/k0s/images").iterdir()] == ["layers"]

    await engine.remove()
    assert await engine.installed() == original
    assert [path.name for path in (node.root / "usr/local/bin").iterdir()] == ["k0s"]


def test_a_master_with_etcd_needs_etcd_3_5_26_before_k0s_1_34(tmp_path):
    upgrader = K0sEngine(root=tmp_path).upgrader()
    upgrader.disk.remember(data_directory="/data")
    assert upgrader.minor_upgrade_problem("v1.33.8+k0s.0") == ""
    (tmp_path / "data/etcd/member").mkdir(parents=True)
    assert "v1.33.8+k0s.1" in upgrader.minor_upgrade_problem("v1.33.8+k0s.0")
    assert not any(map(upgrader.minor_upgrade_problem, ("v1.32.1+k0s.0", "v1.33.8+k0s.1", "v1.33.10+k0s.0", NEW)))


def test_the_image_bundle_has_another_name_from_k0s_1_36(tmp_path):
    upgrader = K0sEngine(root=tmp_path).upgrader()
    assert [upgrader.release_files(version, "amd64")[1].path for version in ("v1.35.7+k0s.0", "v1.36.1+k0s.0")] == [
        "v1.35.7+k0s.0/k0s-airgap-bundle-v1.35.7+k0s.0-amd64",
        "v1.36.1+k0s.0/k0s-airgap-bundle-v1.36.1+k0s.0-linux-amd64.tar",
    ]


def test_the_arguments_of_a_new_machine_allow_cgroup_v1(tmp_path):
    (tmp_path / "sys/fs/cgroup").mkdir(parents=True)
    assert "cgroup v1" in K0sEngine(root=tmp_path).upgrader().minor_upgrade_problem(NEW)
    worker = WorkerSettings(args=("--kubelet-extra-args=--fail-cgroupv1=false",))
    assert K0sEngine(worker=worker, root=tmp_path).upgrader().minor_upgrade_problem(NEW) == ""
