"""A new version gets the plugins of the current one. Each tree has real metadata, and a script in place of Kairos."""

import json
import os

import pytest

from kairos_app.install import activation, plugin_choice
from kairos_app.install.bundled_plugins import KEPT_PACKAGES, OMITTED, PACKAGES, WITH, WITHOUT, bundled_plugins
from kairos_app.install.versions import Versions
from kairos_core.errors import ServiceError

DHT = "kairos-discovery-dht"
K3S = "kairos-engine-k3s"


@pytest.fixture
def versions(tmp_path, monkeypatch):
    monkeypatch.setattr(activation, "services", list)
    return Versions(tmp_path / "opt", tmp_path / "local")


def add(site, name, version="1.0", requires=(), *, is_plugin=True):
    module = name.replace("-", "_")
    info = site / f"{module}-{version}.dist-info"
    info.mkdir(parents=True)
    needs = "".join(f"Requires-Dist: {each}\n" for each in requires)
    (info / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n{needs}")
    (info / "entry_points.txt").write_text(f"[kairos.plugins]\n{module} = {module}\n" if is_plugin else "")
    (info / "RECORD").write_text(f"{module}/__init__.py,,\n../../../bin/kairos,,\n")
    (site / module).mkdir()
    (site / module / "__init__.py").write_text(version)
    return info


def unpacked(versions, build, *plugins, unused=()):
    tree = versions.home.parent / build / "kairos"
    (tree / "bin").mkdir(parents=True)
    (tree / "BUILD").write_text(build)
    rows = [
        {"distribution": name, "kind": "engine" if name == K3S else "job", "chosen": name not in unused}
        for name in (K3S, *plugins)
    ]
    (tree / "bin/kairos").write_text(f"#!/bin/sh\necho '{json.dumps(rows)}'\n")
    (tree / "bin/kairos").chmod(0o755)
    for name in (K3S, *plugins):
        add(tree / PACKAGES, name)
    return tree


def activate(versions, tree):
    """Return the plugins afterwards, apart from the engine."""
    list(activation.activate(versions, tree, test=False, restart=False))
    return set(bundled_plugins(versions.target("current"))) - {K3S}


def asking(tree, file, name):
    (tree / file).write_text(f"{name}\n")
    return tree


def test_an_omitted_plugin_stays_off_until_it_is_asked_for_and_a_new_one_arrives(versions):
    activate(versions, unpacked(versions, "a"))
    assert activate(versions, unpacked(versions, "b", DHT, "kairos-new")) == {"kairos-new"}
    assert activate(versions, unpacked(versions, "c", DHT, "kairos-new")) == {"kairos-new"}
    assert DHT in activate(versions, asking(unpacked(versions, "d", DHT), WITH, DHT))
    assert DHT in activate(versions, unpacked(versions, "e", DHT))


@pytest.mark.parametrize(("build", "expected"), [("0.3.0-a", {"kairos-notify"}), ("0.5.0-a", set())])
def test_a_released_version_has_omitted_only_the_plugins_that_existed_then(versions, build, expected):
    versions.switch(versions.add(unpacked(versions, build)))
    assert activate(versions, unpacked(versions, "0.6.0-b", DHT, "kairos-notify")) == expected


@pytest.mark.parametrize("name", [DHT, "acme"])
def test_a_dropped_plugin_returns_with_a_rollback_but_not_with_an_upgrade(versions, name):
    activate(versions, unpacked(versions, "a", name))
    assert not activate(versions, asking(unpacked(versions, "b"), WITHOUT, name))
    assert activate(versions, versions.target("previous")) == {name}
    assert not activate(versions, versions.target("previous"))
    assert not activate(versions, unpacked(versions, "c", name))


def test_installing_the_previous_archive_again_keeps_the_present_choice(versions):
    release = unpacked(versions, "a", DHT)
    activate(versions, release)
    activate(versions, asking(unpacked(versions, "b", DHT, "acme"), WITHOUT, DHT))
    assert activate(versions, release) == {"acme"}


def test_a_third_party_plugin_and_its_libraries_stay_until_an_archive_has_another_version(versions):
    first = unpacked(versions, "a")
    add(first / PACKAGES, "acme", requires=("kairos-core<0.2", "Some.Library[fast]", "unused; extra == 'test'"))
    add(first / PACKAGES, "some-library", requires=("speed; extra == 'fast'", "acme"), is_plugin=False)
    for name in ("speed", "unused"):
        add(first / PACKAGES, name, is_plugin=False)
    activate(versions, first)
    umask = os.umask(0o077)
    try:
        for build in "bcd":
            assert activate(versions, unpacked(versions, build)) == {"acme"}
    finally:
        os.umask(umask)
    kept = versions.home / "current" / KEPT_PACKAGES
    assert {each.parent.name for each in kept.glob("*/__init__.py")} == {"acme", "some_library", "speed"}
    assert all(each.stat().st_mode & 0o004 for each in (kept, *kept.rglob("*"), versions.home / "current" / OMITTED))
    assert activate(versions, unpacked(versions, "e", "acme")) == {"acme"}
    assert not kept.exists()


def test_a_plugin_in_an_archive_of_0_5_0_stays_although_it_has_no_record(versions):
    first = unpacked(versions, "0.5.0-a")
    (add(first / PACKAGES, "kairos-job-ups", "0.5.0") / "RECORD").unlink()
    versions.switch(versions.add(first))
    assert activate(versions, unpacked(versions, "b")) == {"kairos-job-ups"}
    assert (versions.home / "b" / KEPT_PACKAGES / "kairos_job_ups/__init__.py").exists()


def test_a_library_that_no_longer_fits_a_plugin_stops_the_upgrade(versions):
    first = unpacked(versions, "a")
    add(first / PACKAGES, "acme", requires=("click<9",))
    add(first / PACKAGES, "click", "8.1", is_plugin=False)
    activate(versions, first)
    second = unpacked(versions, "b")
    add(second / PACKAGES, "click", "9.0", is_plugin=False)
    with pytest.raises(ServiceError, match=r"acme needs click<9, but the archive has 9\.0.*--without-plugin acme"):
        activate(versions, second)
    assert sorted(os.listdir(versions.home)) == ["a", "current"]
    assert not activate(versions, asking(second, WITHOUT, "acme"))


def test_a_plugin_that_is_compiled_for_another_python_stops_the_upgrade(versions):
    first = unpacked(versions, "a")
    module = "acme/fast.cpython-311-x86_64-linux-gnu.so"
    (add(first / PACKAGES, "acme") / "RECORD").write_text(f"{module},,\n")
    (first / PACKAGES / module).touch()
    activate(versions, first)
    second = unpacked(versions, "b")
    with pytest.raises(ServiceError, match=r"acme needs Python 3\.11"):
        activate(versions, second)
    (second / "lib/python3.11").mkdir()
    assert activate(versions, second) == {"acme"}


def test_an_archive_may_lack_only_those_official_plugins_that_are_not_in_use(versions):
    activate(versions, unpacked(versions, "a", DHT, "kairos-images", unused=[DHT]))
    with pytest.raises(ServiceError, match=r"uses: kairos-images\. .* --without-plugin kairos-images$"):
        activate(versions, unpacked(versions, "b"))
    assert activate(versions, unpacked(versions, "c", "kairos-images")) == {"kairos-images"}


def test_the_engine_cannot_be_dropped(versions):
    activate(versions, unpacked(versions, "a"))
    with pytest.raises(ServiceError, match="runs this machine's Kubernetes"):
        activate(versions, asking(unpacked(versions, "b"), WITHOUT, K3S))


def test_a_plugin_that_was_installed_by_hand_is_neither_omitted_nor_dropped(versions):
    activate(versions, unpacked(versions, "a"))
    add(versions.home / "plugins/lib/python3.11/site-packages", DHT)
    assert activate(versions, unpacked(versions, "b", DHT)) == {DHT}
    with pytest.raises(ServiceError, match=f"kairos plugins remove {DHT}"):
        activate(versions, asking(unpacked(versions, "c"), WITHOUT, DHT))


def test_a_new_machine_omits_what_deploy_has_listed(versions):
    assert activate(versions, asking(unpacked(versions, "a", DHT, "acme"), OMITTED, DHT)) == {"acme"}


def test_the_self_test_changes_only_a_version_that_is_being_installed(versions, monkeypatch):
    activate(versions, unpacked(versions, "a", DHT))
    activate(versions, asking(unpacked(versions, "b"), WITHOUT, DHT))
    elsewhere = unpacked(versions, "c", DHT)
    for tree, has_dht in ((versions.home / "a", True), (elsewhere, True), (versions.add(elsewhere), False)):
        monkeypatch.setattr(plugin_choice, "running_tree", lambda tree=tree: tree)
        plugin_choice.prepare_running_tree()
        assert (DHT in bundled_plugins(tree)) == has_dht


def test_a_package_that_replaces_an_archive_names_the_plugins_that_change(versions):
    activate(versions, unpacked(versions, "a", "acme"))
    package = versions.add(unpacked(versions, "b", DHT))
    (package / "PACKAGED").touch()
    added, lost, _ = activation.activate(versions, package, test=False, restart=False)
    assert DHT in added
    assert "acme" in lost
