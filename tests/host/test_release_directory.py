"""The files of a release are found in every layout, and a directory from `kairos fetch` is checked as a whole."""

import hashlib
import shutil

import pytest

from kairos_core import load_engine
from kairos_sdk.engine.release_directory import SUMMARY, ReleaseDirectory, Summary
from kairos_sdk.engine.release_source import ReleaseSource
from kairos_sdk.errors import OperationError
from kairos_testing.releases import served

VERSION = "v1.34.3+k3s1"
IMAGES = "k3s-airgap-images-arm64.tar"
K3S = load_engine("k3s").upgrader()


def write(directory, files, checksums="SHA256SUMS"):
    lines = []
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
        lines.append(f"{hashlib.sha256(content).hexdigest()}  {name}\n")
    (directory / checksums).write_text("".join(lines))


@pytest.fixture
def stick(tmp_path):
    files = {
        f"{VERSION}/k3s-arm64": b"program",
        f"{VERSION}/{IMAGES}.zst": b"images",
        "arm64/image-shop-1.tar": b"shop",
        "amd64/image-shop-1.tar": b"shop for another CPU",
        "kairos-0.9.0-linux-arm64.tar.gz": b"older",
        "kairos-0.10.0-linux-arm64.tar.gz": b"newer",
        SUMMARY: Summary(engine="k3s", version=VERSION, architectures=("arm64",)).to_bytes(),
    }
    write(tmp_path / "stick", files)
    return tmp_path / "stick"


def contents(place, tmp_path, images=False):
    found = ReleaseSource(str(place), tmp_path).files(K3S, VERSION, "arm64", images=images)
    assert all(each.is_verified for each in found.values())
    return {name: each.path.read_bytes() for name, each in found.items()}


@pytest.mark.parametrize("suffix", [".zst", ".gz", ""])
@pytest.mark.parametrize("layout", [".", "arm64", VERSION, "v1.34.3%2Bk3s1"])
def test_every_layout_gives_its_images_in_any_compression(tmp_path, layout, suffix):
    write(tmp_path / layout, {"k3s-arm64": b"program", IMAGES + suffix: b"images"}, "sha256sum-arm64.txt")
    for place in (tmp_path, tmp_path.as_uri()):
        assert contents(place, tmp_path) == {"k3s": b"program", f"images.tar{suffix}": b"images"}


def test_a_server_gives_the_images_that_its_checksums_list_on_request(tmp_path):
    with served() as server:
        server.add(VERSION, "k3s-arm64", b"program", "sha256sum-arm64.txt")
        server.add(VERSION, f"{IMAGES}.gz", b"images", "sha256sum-arm64.txt")
        assert contents(server.url, tmp_path) == {"k3s": b"program"}
        assert contents(server.url, tmp_path, images=True)["images.tar.gz"] == b"images"


def test_the_extra_files_of_macos_and_the_line_endings_of_windows_change_nothing(stick, tmp_path):
    for file in list(stick.rglob("*")):
        file.with_name(f"._{file.name}").write_bytes(b"\0\5\26\7")
    (stick / ".DS_Store").touch()
    (stick / ".Spotlight-V100").mkdir()
    (stick / "SHA256SUMS").write_bytes((stick / "SHA256SUMS").read_bytes().replace(b"\n", b"\r\n"))
    assert contents(stick, tmp_path) == {"k3s": b"program", "images.tar.zst": b"images", "image-shop-1.tar": b"shop"}
    directory = ReleaseDirectory(stick)
    assert (directory.version(K3S), directory.kairos_archive("arm64").read_bytes()) == (VERSION, b"newer")


@pytest.mark.parametrize("name", ["SHA256SUMS", SUMMARY, f"{VERSION}/{IMAGES}.zst", "amd64/image-shop-1.tar"])
@pytest.mark.parametrize("fault", ["missing", "cut off"])
def test_a_fetched_directory_with_any_bad_file_is_refused(stick, tmp_path, name, fault):
    file = stick / name
    if fault == "missing":
        file.unlink()
    else:
        file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])
    with pytest.raises(OperationError, match=r"is (incomplete|damaged): .* Nothing was changed"):
        ReleaseSource(str(stick), tmp_path)


def test_a_missing_cpu_or_another_engine_is_named(stick, tmp_path):
    with pytest.raises(OperationError, match=r"Run kairos fetch on it .* --arch amd64"):
        ReleaseSource(str(stick), tmp_path).files(K3S, VERSION, "amd64", images=False)
    with pytest.raises(OperationError, match="has the engine k3s, and the cluster runs k0s"):
        ReleaseDirectory(stick).version(load_engine("k0s").upgrader())


def test_another_directory_implies_a_version_only_if_it_names_exactly_one(tmp_path):
    assert ReleaseDirectory(tmp_path).version(K3S) is None
    (tmp_path / VERSION).mkdir()
    assert [ReleaseDirectory(each).version(K3S) for each in (tmp_path, tmp_path / VERSION)] == [VERSION, VERSION]
    shutil.copytree(tmp_path / VERSION, tmp_path / "v1.35.0+k3s1")
    assert ReleaseDirectory(tmp_path).version(K3S) is None


def test_a_published_release_may_be_downloaded_in_part(tmp_path):
    write(tmp_path, {"kairos-0.6.0-linux-arm64.tar.gz": b"archive", "kairos.deb": b"package"})
    (tmp_path / "kairos.deb").unlink()
    directory = ReleaseDirectory(tmp_path)
    directory.verify()
    assert directory.checksum(directory.kairos_archive("arm64")) == hashlib.sha256(b"archive").hexdigest()
