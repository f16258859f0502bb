"""`./run test acceptance` selects or downloads releases, and names what a test lacks."""

import gzip
import os
import platform
import subprocess

import acceptance
import click
import pytest
from kairos_engine_k3s.release import assets_of

from kairos_testing.kubernetes import selection
from kairos_testing.kubernetes.images import image_archive, image_names
from kairos_testing.kubernetes.system_packages import APPLETS
from kairos_testing.lab import LabError
from kairos_testing.releases import served
from tests.system.engines import distribution_with_addons, kube_vip_archive, two_versions

STABLE, PREVIOUS = "v1.36.3+k3s1", "v1.35.7+k3s1"
ASSETS = assets_of(platform.machine())
IMAGES = ["rancher/klipper-lb:v0.4.13", "rancher/mirrored-library-traefik:3.5.1", "rancher/mirrored-pause:3.6"]
ARCHIVE = image_archive({}, dict.fromkeys(IMAGES, ()))


@pytest.fixture(autouse=True)
def own_environment(tmp_path, monkeypatch):
    """Give the test an empty cache and a busybox, and undo the selection afterwards."""
    for name in (selection.ENGINE, *selection.RELEASES, acceptance.KUBE_VIP):
        monkeypatch.setenv(name, "")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "busybox").write_text(f"#!/bin/sh\necho {' '.join(APPLETS)}\n")
    (tmp_path / "busybox").chmod(0o755)


def files_of(version):
    program = f"#!/bin/sh\necho 'k3s version {version} (8dac81b2)'\n".encode()
    return {ASSETS.program: program, ASSETS.images[0]: subprocess.check_output(["zstd"], input=ARCHIVE)}


def release_in(directory, version):
    directory.mkdir()
    for name, content in files_of(version).items():
        (directory / name).write_bytes(content)
    return directory


@pytest.mark.integration
def test_without_a_directory_the_stable_release_and_the_minor_version_before_it_are_downloaded(monkeypatch):
    with served() as releases:
        monkeypatch.setenv("KAIROS_K3S_URL", releases.url)
        monkeypatch.setenv("KAIROS_K3S_CHANNEL_URL", f"{releases.url}/channels")
        with pytest.raises(LabError, match="404"):
            acceptance.select("k3s", [])
        for channel, version in (("stable", STABLE), ("v1.35", PREVIOUS)):
            releases.files[f"/channels/{channel}"] = version.encode()
            for name, content in files_of(version).items():
                releases.add(version, name, content, ASSETS.sums)
        acceptance.select("k3s", [])
    assert (selection.selected_distribution().version, selection.older_distribution().version) == (STABLE, PREVIOUS)


async def test_a_test_that_lacks_an_image_or_an_older_release_is_reported_as_not_run(tmp_path):
    acceptance.select("k3s", [release_in(tmp_path / "new", STABLE)])
    with pytest.raises(pytest.skip.Exception, match=r"not run: .* lacks the images for local-storage, traefik$"):
        await distribution_with_addons()
    with pytest.raises(pytest.skip.Exception, match="not run: it needs an older release"):
        await two_versions()
    with pytest.raises(pytest.skip.Exception, match="not run: it needs the image of kube-vip"):
        kube_vip_archive()


def test_wrong_directories_are_refused_before_any_test(tmp_path):
    with pytest.raises(LabError, match="Run: kairos k3s download"):
        acceptance.select("k3s", [tmp_path])
    with pytest.raises(click.UsageError, match="takes no directory"):
        acceptance.select("kubeadm", [tmp_path])
    with pytest.raises(click.UsageError, match="is not older"):
        acceptance.select("k3s", [release_in(tmp_path / "old", PREVIOUS), release_in(tmp_path / "new", STABLE)])


@pytest.mark.parametrize("name", ASSETS.images)
def test_an_archive_lists_its_images_unless_it_is_cut_off(tmp_path, name):
    file = tmp_path / name
    content = {".tar": ARCHIVE, ".gz": gzip.compress(ARCHIVE), ".zst": files_of(STABLE)[ASSETS.images[0]]}[file.suffix]
    file.write_bytes(content)
    assert image_names(file) == IMAGES
    file.write_bytes(content[: len(content) // 3])
    with pytest.raises(LabError, match=name):
        image_names(file)
