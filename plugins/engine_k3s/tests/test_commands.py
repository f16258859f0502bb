"""`kairos k3s`, with a release server on loopback."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kairos_app.cli import kairos
from kairos_testing.releases import Releases, served

VERSION, SUMS, IMAGES = "v1.99.1+k3s1", "sha256sum-arm64.txt", "k3s-airgap-images-arm64.tar.zst"
PLACE = "/v1.99.1%2Bk3s1"


@pytest.fixture
def releases() -> Iterator[Releases]:
    with served() as releases:
        releases.add(VERSION, "k3s-arm64", b"program", SUMS)
        releases.add(VERSION, IMAGES, b"images", SUMS)
        yield releases


def download(releases: Releases, directory: Path, *more: str) -> Result:
    arguments = ["k3s", "download", VERSION, str(directory), "--arch=arm64", f"--url={releases.url}", *more]
    return CliRunner().invoke(kairos, arguments, catch_exceptions=False)


def test_a_release_for_another_cpu_is_downloaded_once(releases: Releases, tmp_path: Path) -> None:
    for _ in range(2):
        listed = download(releases, tmp_path).stdout.splitlines()
        assert listed == [str(tmp_path / name) for name in ("k3s-arm64", SUMS, IMAGES)]
    assert ((tmp_path / IMAGES).read_bytes(), len(releases.asked_for(IMAGES))) == (b"images", 1)


@pytest.mark.parametrize("wish", ["1.99", "v1.99", "stable"])
def test_a_minor_version_or_a_channel_is_downloaded(releases: Releases, tmp_path: Path, wish: str) -> None:
    releases.files |= {"/v1.99": VERSION.encode(), "/stable": VERSION.encode()}
    words = ["k3s", "download", wish, str(tmp_path), "--arch=arm64", "--json"]
    result = CliRunner().invoke(kairos, words, env={f"KAIROS_K3S{each}_URL": releases.url for each in ("", "_CHANNEL")})
    assert (json.loads(result.stdout)["version"], (tmp_path / IMAGES).read_bytes()) == (VERSION, b"images")


@pytest.mark.parametrize("name", ["k3s-arm64", IMAGES])
def test_a_damaged_download_fails_the_command_and_is_deleted(releases: Releases, tmp_path: Path, name: str) -> None:
    releases.files[f"{PLACE}/{name}"] = b"damaged"
    result = download(releases, tmp_path)
    assert (result.exit_code, "is damaged" in result.output, list(tmp_path.glob(f"*{name}*"))) == (1, True, [])


def test_the_download_command_prints_its_files_as_json(releases: Releases, tmp_path: Path) -> None:
    files = json.loads(download(releases, tmp_path, "-o", "json").stdout)["files"]
    assert files == [str(tmp_path / name) for name in ("k3s-arm64", SUMS, IMAGES)]


def test_a_mirror_without_images_gives_a_warning(releases: Releases, tmp_path: Path) -> None:
    del releases.files[f"{PLACE}/{IMAGES}"]
    result = download(releases, tmp_path)
    assert (result.exit_code, "need a registry" in result.output) == (0, True)


def test_checking_a_release_downloads_only_its_checksums(releases: Releases, tmp_path: Path) -> None:
    assert download(releases, tmp_path, "--check").exit_code == 0
    assert ([path for path, _ in releases.asked], list(tmp_path.iterdir())) == ([f"{PLACE}/{SUMS}"], [])
    releases.files.clear()
    assert download(releases, tmp_path, "--check").exit_code == 1


@pytest.mark.parametrize("answer", [None, b"<html>Log in to use this network</html>"])
def test_a_directory_with_the_versions_name_and_its_files_needs_no_server(releases, tmp_path, answer) -> None:
    listed = download(releases, tmp_path / VERSION).stdout
    download(releases, tmp_path / "of-any-version")
    releases.files = {f"{PLACE}/{SUMS}": answer} if answer else {}
    assert download(releases, tmp_path / VERSION).stdout == listed
    assert download(releases, tmp_path / "of-any-version").exit_code == 1
    (tmp_path / VERSION / "k3s-arm64").write_bytes(b"damaged")
    assert download(releases, tmp_path / VERSION).exit_code == 1


def test_the_directory_of_a_download_works_as_a_file_url(releases: Releases, tmp_path: Path) -> None:
    download(releases, tmp_path / "stick")
    releases.url = (tmp_path / "stick").as_uri()
    assert download(releases, tmp_path / "copy").exit_code == 0
    assert (tmp_path / "copy" / IMAGES).read_bytes() == b"images"
