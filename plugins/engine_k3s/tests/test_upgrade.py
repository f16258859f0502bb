"""Changing the version of k3s."""

import errno
import os
import platform
import shutil

import pytest
from kairos_engine_k3s import K3sEngine
from kairos_engine_k3s.release import assets_of
from kairos_engine_k3s.settings import AgentSettings, ServerSettings

from kairos_core import EngineError
from kairos_sdk.engine.etcd_versions import can_open_data
from kairos_sdk.engine.os_version import examine_os_version, use_os_version
from kairos_sdk.service.definition import File
from kairos_testing.database_files import write_database

OLD, NEW = "v1.33.4+k3s1", "v1.34.3+k3s1"


def program(path, version):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\necho k3s version '{version} (1a2b3c4d)'\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def upgrader(tmp_path):
    program(tmp_path / "usr/local/bin/k3s", OLD)
    return K3sEngine(root=tmp_path).upgrader()


@pytest.mark.parametrize(
    ("content", "message"),
    [(b"\x7fELF for another CPU", "does not run on this machine"), (None, r"has the version v1.35.0\+k3s1, not")],
)
async def test_a_binary_that_does_not_run_or_has_another_version_is_refused(upgrader, tmp_path, content, message):
    file = program(tmp_path / "new", "v1.35.0+k3s1")
    file.write_bytes(content or file.read_bytes())
    with pytest.raises(EngineError, match=message):
        await upgrader.stage(NEW, {"k3s": file})
    assert (await upgrader.installed(), upgrader.ordered) == (OLD, "")


async def test_a_full_disk_is_reported_while_a_new_k3s_version_is_staged(upgrader, tmp_path, monkeypatch):
    def fail(source, target):
        target.write_text("half")
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(shutil, "copyfile", fail)
    with pytest.raises(EngineError, match="the disk is full"):
        await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    assert [path.name for path in (tmp_path / "usr/local/bin").rglob("*") if path.is_file()] == ["k3s"]


async def test_an_interrupted_version_switch_can_be_repeated_and_undone(upgrader, tmp_path, monkeypatch):
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    with monkeypatch.context() as patch:
        patch.setattr(upgrader.disk, "remember", lambda **_: os.stat(tmp_path / "power cut"))
        with pytest.raises(EngineError):
            await upgrader.switch(NEW)
    assert await upgrader.installed() == OLD
    for _ in range(2):
        await upgrader.switch(NEW)
        assert await upgrader.installed() == NEW
    await upgrader.stage(OLD, {})
    await upgrader.switch(OLD)
    assert await upgrader.installed() == OLD


async def test_an_upgrade_never_modifies_a_k3s_installed_from_a_package(tmp_path):
    packaged, engine = program(tmp_path / "usr/bin/k3s", OLD), K3sEngine(root=tmp_path)
    await engine.upgrader().stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    await engine.upgrader().switch(NEW)
    assert (await engine.upgrader().installed(), OLD in packaged.read_text()) == (NEW, True)
    await engine.remove()
    assert await engine.upgrader().installed() == OLD
    assert not list((tmp_path / "usr/local/bin").iterdir())


def test_a_master_with_etcd_needs_etcd_3_5_26_before_k3s_1_34(upgrader, tmp_path):
    upgrader.disk.remember(data_directory="/data")
    assert upgrader.minor_upgrade_problem("v1.33.7+k3s1") == ""
    (tmp_path / "data/server/db/etcd/member").mkdir(parents=True)
    assert "v1.33.7+k3s3" in upgrader.minor_upgrade_problem("v1.33.7+k3s1")
    assert not any(map(upgrader.minor_upgrade_problem, ("v1.32.1+k3s1", "v1.33.7+k3s3", "v1.33.10+k3s1", NEW)))


def test_a_master_with_etcd_needs_etcd_3_6_11_before_k3s_1_37(upgrader, tmp_path):
    upgrader.disk.remember(data_directory="/data")
    (tmp_path / "data/server/db/etcd/member").mkdir(parents=True)
    assert upgrader.minor_upgrade_problem("v1.36.1+k3s1").endswith("kairos upgrade kubernetes v1.36")
    assert not any(map(upgrader.minor_upgrade_problem, ("v1.36.2+k3s1", "v1.36.10+k3s1", "v1.37.0+k3s1")))


@pytest.mark.parametrize("fix", ["sys/fs/cgroup/cgroup.controllers", "etc/rancher/k3s/config.yaml"])
async def test_the_step_to_kubernetes_1_35_is_refused_on_cgroup_v1(upgrader, tmp_path, fix):
    for directory in ("sys/fs/cgroup", "etc/rancher/k3s"):
        (tmp_path / directory).mkdir(parents=True)
    version = "v1.35.0+k3s1"
    files = {"k3s": program(tmp_path / "new", version)}
    assert upgrader.minor_upgrade_problem(OLD) == ""
    assert "cgroup v1" in upgrader.minor_upgrade_problem(NEW)
    with pytest.raises(EngineError, match="cgroup v1"):
        await upgrader.stage(version, files)
    (tmp_path / fix).write_text("kubelet-arg: [fail-cgroupv1=false]")
    assert upgrader.minor_upgrade_problem(NEW) == ""
    await upgrader.stage(version, files)


@pytest.mark.parametrize("blocks", [{"server": ServerSettings}, {"agent": AgentSettings}], ids=["k3s", "k3s-agent"])
async def test_the_arguments_allow_cgroup_v1_until_the_service_files_show_what_the_kubelet_gets(tmp_path, blocks):
    program(tmp_path / "usr/local/bin/k3s", NEW)
    (tmp_path / "sys/fs/cgroup").mkdir(parents=True)
    settings = {name: block(args=("--kubelet-arg=fail-cgroupv1=false",)) for name, block in blocks.items()}
    upgrader = K3sEngine(**settings, root=tmp_path).upgrader()
    assert upgrader.minor_upgrade_problem(NEW) == ""
    await upgrader.stage("v1.35.0+k3s1", {"k3s": program(tmp_path / "new", "v1.35.0+k3s1")})

    upgrader.disk.remember(files=("/etc/systemd/system/k3s.service",))  # of a role that has not got the flag
    assert "cgroup v1" in upgrader.minor_upgrade_problem(NEW)


async def test_a_binary_that_was_overwritten_in_place_does_not_pass_for_the_stored_version(upgrader, tmp_path):
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    await upgrader.switch(NEW)
    program(tmp_path / "usr/local/bin/k3s", "v1.34.9+k3s1")
    with pytest.raises(EngineError, match="has no copy"):
        await upgrader.switch(NEW)
    await upgrader.switch(OLD)
    assert await upgrader.installed() == OLD


async def hiding_upgrader(root, in_image):
    """Return the upgrader of a machine with the Kairos OS, on which an upgrade has installed NEW."""
    (root / "system/oem").mkdir(parents=True)
    program(root / "usr/bin/k3s", in_image)
    upgrader = K3sEngine(root=root).upgrader()
    await upgrader.stage(NEW, {"k3s": program(root / "new", NEW)})
    await upgrader.switch(NEW)
    return upgrader


@pytest.mark.parametrize(("in_image", "findings"), [(NEW, 0), ("v1.34.3+k3s2", 1), ("v1.35.0+k3s1", 1)])
async def test_a_machine_can_return_to_the_k3s_of_its_os_image(tmp_path, in_image, findings):
    upgrader = await hiding_upgrader(tmp_path, in_image)
    assert (len(await examine_os_version(upgrader)), upgrader.is_from_os_image()) == (findings, False)
    for _ in range(2):
        await use_os_version(upgrader)
        assert (await upgrader.installed(), upgrader.ordered, upgrader.is_from_os_image()) == (in_image, "", True)


@pytest.mark.parametrize(("in_image", "reason"), [(OLD, "Upgrade the OS first"), ("v1.36.0+k3s1", "skip 1.35")])
async def test_an_os_image_that_is_too_old_or_too_new_is_refused(tmp_path, in_image, reason):
    upgrader = await hiding_upgrader(tmp_path, in_image)
    with pytest.raises(EngineError, match=reason):
        await use_os_version(upgrader)
    assert await upgrader.installed() == NEW


async def test_an_os_image_whose_k3s_lacks_a_configured_flag_is_refused(tmp_path):
    upgrader = await hiding_upgrader(tmp_path, "v1.34.4+k3s1")
    with (tmp_path / "usr/bin/k3s").open("a") as script:
        script.write('[ "$1" = --version ] || echo flag provided but not defined: -rootless\n')
    upgrader.disk.remember(service="k3s")
    upgrader.disk.write(File("/etc/rancher/k3s/config.yaml", "rootless: true"))
    with pytest.raises(EngineError, match="--rootless in /etc/rancher"):
        await use_os_version(upgrader)
    assert await upgrader.installed() == NEW


async def test_another_system_has_no_os_version_to_return_to(upgrader):
    with pytest.raises(EngineError, match="nothing was changed"):
        await use_os_version(upgrader)


async def test_the_images_of_an_upgrade_are_imported_before_the_machines_turn(upgrader, tmp_path):
    upgrader.disk.remember(data_directory="/data")
    imports = tmp_path / "data/agent/images"
    for name in ("images.tar.gz", "image-shop.tar"):
        (tmp_path / name).write_text(name)
    archives = {name: tmp_path / name for name in ("images.tar.gz", "image-shop.tar")}
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW), **archives})
    assert (await upgrader.installed(), {each.read_text() for each in imports.iterdir()}) == (OLD, set(archives))
    await upgrader.switch(NEW)
    assert upgrader.provide_images("/data/agent/images")
    assert {each.read_text() for each in imports.iterdir()} == set(archives)


async def test_the_images_that_were_given_with_k3s_belong_only_to_its_version(tmp_path):
    source = program(tmp_path / "stick/k3s", OLD).parent
    (source / assets_of(platform.machine()).images[1]).write_text("images")
    program(tmp_path / "usr/local/bin/k3s", OLD)
    assert await K3sEngine(root=tmp_path).upgrader().local_files() == {}
    upgrader = K3sEngine(ServerSettings.checked({"install": {"source": source}}), root=tmp_path).upgrader()
    assert set(await upgrader.local_files()) == {"k3s", "images.tar.gz"}
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    await upgrader.switch(NEW)
    assert (set(await upgrader.local_files()), upgrader.has_copied_images()) == ({"k3s"}, True)


@pytest.fixture
def database(upgrader, tmp_path):
    """The data of a master's etcd, which is newer than any that the table has."""
    upgrader.disk.remember(data_directory="/data")
    path = tmp_path / "data" / upgrader.etcd_database
    write_database(path, "", "{}", etcd="3.9.0")
    return path


async def can_go_back(upgrader):
    return can_open_data(upgrader.etcd_versions, await upgrader.observed_etcd_versions(), NEW, OLD)


async def test_a_master_can_go_back_until_the_version_of_its_data_rises(upgrader, database, tmp_path):
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    await upgrader.switch(NEW)
    assert await can_go_back(upgrader)
    write_database(database, "", "{}", etcd="3.10.0")
    await upgrader.switch(NEW)  # as in a second attempt
    assert not await can_go_back(K3sEngine(root=tmp_path).upgrader())


@pytest.mark.parametrize("is_before", [True, False])
async def test_a_master_whose_data_could_not_be_read_cannot_go_back(upgrader, database, tmp_path, is_before):
    intact = database.read_bytes()
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    database.write_bytes(b"damaged" if is_before else intact)
    await upgrader.switch(NEW)
    database.write_bytes(intact if is_before else b"damaged")
    assert not await can_go_back(upgrader)


async def test_a_disk_that_cannot_be_read_does_not_pass_as_one_without_etcd(upgrader, database, tmp_path):
    await upgrader.stage(NEW, {"k3s": program(tmp_path / "new", NEW)})
    await upgrader.switch(NEW)
    shutil.rmtree(tmp_path / "data")
    (tmp_path / "data").symlink_to("data")  # fails for root too
    with pytest.raises(EngineError, match="cannot look for the data of etcd"):
        upgrader.has_etcd()
    assert not await can_go_back(upgrader)
