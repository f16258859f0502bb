"""The fake k3s deploys `server/manifests` like the real one, with each server reading its own files."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import pytest

from kairos_testing.k3s.deploy import Deployer, write_manifests
from kairos_testing.k3s.objects import answer
from kairos_testing.k3s.store import Store

VIP = "kind: DaemonSet\nmetadata: {name: vip, namespace: kube-system}\n"
ACCOUNT = "kind: ServiceAccount\nmetadata: {name: vip, namespace: kube-system}\n"
SHOP = "kind: Namespace\nmetadata: {name: shop}\n"
ORDERS = "kind: PersistentVolumeClaim\nmetadata: {name: orders, namespace: shop}\n"
NAMES = {VIP: "DaemonSet/kube-system/vip", ACCOUNT: "ServiceAccount/kube-system/vip"}
times = itertools.count(1)


def write(directory: Path, content: str) -> None:
    """Write a manifest with a new modification time."""
    directory.mkdir(exist_ok=True)
    (directory / "vip.yaml").write_text(content)
    os.utime(directory / "vip.yaml", (next(times),) * 2)


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path / "state.json", shared=False)


def test_objects_are_deleted_by_editing_their_manifest_but_not_by_deleting_the_file(
    store: Store, tmp_path: Path
) -> None:
    deployer = Deployer(store, tmp_path / "a")
    deployer.look()
    write(tmp_path / "a", f"{VIP}---\n{ACCOUNT}")
    deployer.look()
    assert store.objects() == sorted(NAMES.values())
    (tmp_path / "a/vip.yaml").unlink()
    deployer.look()
    assert store.objects() == sorted(NAMES.values())
    write(tmp_path / "a", ACCOUNT)
    deployer.look()
    assert store.objects() == [NAMES[ACCOUNT]]
    write(tmp_path / "a", "# nothing\n")
    deployer.look()
    assert store.objects() == []


def served(store: Store, resource: str) -> list[str]:
    return sorted(each["metadata"]["name"] for each in answer(store, "GET", f"/api/v1/{resource}", {})["items"])


def test_an_old_manifest_on_a_starting_server_deletes_the_newer_claims(store: Store, tmp_path: Path) -> None:
    write(tmp_path / "old", SHOP)
    write(tmp_path / "new", f"{SHOP}---\n{ORDERS}")
    Deployer(store, tmp_path / "new").look()
    assert served(store, "persistentvolumeclaims") == ["orders"]
    Deployer(store, tmp_path / "old").look()
    assert served(store, "persistentvolumeclaims") == []
    assert "shop" in served(store, "namespaces")


def test_a_namespace_that_a_manifest_loses_is_deleted_with_all_its_objects(store: Store, tmp_path: Path) -> None:
    deployer = Deployer(store, tmp_path / "a")
    write(tmp_path / "a", SHOP)
    deployer.look()
    answer(store, "POST", "/api/v1/namespaces/shop/secrets", {"metadata": {"name": "by-hand"}})
    write(tmp_path / "a", "")
    deployer.look()
    assert served(store, "secrets") == []
    assert "shop" not in served(store, "namespaces")


def test_a_skip_file_keeps_a_manifest_from_being_read(store: Store, tmp_path: Path) -> None:
    deployer = Deployer(store, tmp_path)
    write(tmp_path / "below", SHOP)
    deployer.look()
    (tmp_path / "below/vip.yaml.skip").touch()
    write(tmp_path / "below", "")
    deployer.look()
    assert "shop" in served(store, "namespaces")


def test_a_server_with_an_outdated_manifest_recreates_deleted_objects_at_restart(store: Store, tmp_path: Path) -> None:
    here, there = Deployer(store, tmp_path / "a"), Deployer(store, tmp_path / "b")
    for directory in ("a", "b"):
        write(tmp_path / directory, VIP)
    here.look()
    there.look()
    write(tmp_path / "a", "")
    here.look()
    there.look()
    assert store.objects() == [], "a file that has not changed is not looked at again"
    Deployer(store, tmp_path / "b").look()
    assert store.objects() == [NAMES[VIP]]


def test_the_deployer_ignores_non_manifest_files_and_retries_a_broken_manifest(store: Store, tmp_path: Path) -> None:
    deployer = Deployer(store, tmp_path / "a")
    write(tmp_path / "a", "{")
    (tmp_path / "a/vip.yaml.before-kairos").write_text(VIP)
    deployer.look()
    assert store.objects() == []
    stamp = (tmp_path / "a/vip.yaml").stat().st_mtime_ns
    (tmp_path / "a/vip.yaml").write_text(VIP)
    os.utime(tmp_path / "a/vip.yaml", ns=(stamp, stamp))
    deployer.look()
    assert store.objects() == [NAMES[VIP]]


def test_fake_servers_agree_on_the_latest_version_of_a_manifest(tmp_path: Path) -> None:
    one, two = (Store(tmp_path / name, shared=False) for name in ("one", "two"))
    one.initialise("etcd", "token", {})
    two.merge(one.copy())
    one.deploy("vip", "b", ("x",))
    two.deploy("vip", "a", ("y",))
    one.merge(two.copy())
    two.merge(one.copy())
    assert one.objects() == two.objects() == ["x"]
    two.deploy("vip", "a", ())
    one.merge(two.copy())
    assert one.objects() == []


def test_the_gateway_api_comes_with_1_37_and_stays_until_it_is_disabled(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def has_it_after_start(version: str, *disabled: str) -> bool:
        monkeypatch.setenv("KAIROS_FAKE_VERSION", version)
        write_manifests(tmp_path / "a", disabled)
        Deployer(store, tmp_path / "a", disabled).look()
        return "gateway-api-crd" in store.addons()

    assert not has_it_after_start("v1.36.3+k3s1")
    assert has_it_after_start("v1.37.3+k3s1")
    assert "HelmChart/kube-system/gateway-api-crd" in store.objects()
    assert has_it_after_start("v1.36.3+k3s1")
    assert not has_it_after_start("v1.37.3+k3s1", "gateway-api-crd")
    assert not (tmp_path / "a/gateway-api-crd.yaml").exists()
