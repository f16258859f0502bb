"""The published wheels, and installation of the plugin bundle from git."""

from __future__ import annotations

import shlex
import subprocess
import sys
import tarfile
from email.message import Message
from email.parser import HeaderParser
from pathlib import Path
from zipfile import ZipFile

import pytest

pytestmark = pytest.mark.system
ROOT = Path(__file__).parents[3]
LICENCE = (ROOT / "LICENSE").read_text()
BUNDLE = {
    "kairos-apps",
    "kairos-cluster-test",
    "kairos-deploy",
    "kairos-discovery-dht",
    "kairos-discovery-mdns",
    "kairos-discovery-portmap",
    "kairos-discovery-relay",
    "kairos-each",
    "kairos-engine-k3s",
    "kairos-failover",
    "kairos-fleet",
    "kairos-images",
    "kairos-names",
    "kairos-net-kubevip",
    "kairos-net-vpn",
    "kairos-notify",
    "kairos-shares",
    "kairos-store-sqlite",
    "kairos-transport-tls",
    "kairos-volumes",
}


def ours(wheels: Path) -> list[Path]:
    found = sorted(wheels.glob("kairos_*.whl"))
    assert len(found) == 2 + len(list(ROOT.glob("plugins/*/pyproject.toml")))
    return found


def information(wheel: ZipFile, name: str) -> str:
    """Return a file from the wheel's metadata directory."""
    (path,) = (path for path in wheel.namelist() if path.endswith(f".dist-info/{name}"))
    return wheel.read(path).decode()


def metadata(wheel: Path) -> Message:
    with ZipFile(wheel) as file:
        return HeaderParser().parsestr(information(file, "METADATA"))


def test_every_wheel_has_the_licence_and_descriptive_metadata(wheels: Path) -> None:
    for wheel in ours(wheels):
        with ZipFile(wheel) as file:
            assert information(file, "licenses/LICENSE") == LICENCE, wheel.name
        told = metadata(wheel)
        assert told["License-Expression"] == "Apache-2.0"
        assert told["Requires-Python"] == ">=3.15"
        assert told["Summary"]
        assert str(told.get_payload()).startswith("# "), f"{wheel.name} has no README"


def test_no_wheel_has_a_direct_url_dependency(wheels: Path) -> None:
    """A package index rejects such wheels, and they could not be installed from a local directory."""
    for wheel in ours(wheels):
        assert not [need for need in metadata(wheel).get_all("Requires-Dist", []) if "@" in need], wheel.name


def test_the_default_plugins_are_an_optional_extra_of_the_core_package(wheels: Path) -> None:
    needs = metadata(next(wheels.glob("kairos_core-*.whl"))).get_all("Requires-Dist", [])
    assert {need.partition("<")[0] for need in needs if need.endswith("extra == 'default'")} == BUNDLE


def test_the_test_kit_is_an_optional_extra_outside_the_core_wheel(wheels: Path) -> None:
    (core,) = wheels.glob("kairos_core-*.whl")
    (need,) = (need for need in metadata(core).get_all("Requires-Dist", []) if need.startswith("kairos-testing"))
    assert need.endswith("extra == 'testing'")
    with ZipFile(core) as file:
        assert [name for name in file.namelist() if "testing" in name] == []


def test_the_test_kit_wheel_has_every_file_and_its_scripts_are_executable(wheels: Path) -> None:
    files = [path for path in ROOT.glob("testing/kairos_testing/**/*") if "__pycache__" not in path.parts]
    wanted = {str(path.relative_to(ROOT / "testing")): path.stat().st_mode & 0o100 for path in files if path.is_file()}
    with ZipFile(next(wheels.glob("kairos_testing-*.whl"))) as wheel:
        packed = [file for file in wheel.infolist() if ".dist-info/" not in file.filename]
    assert {file.filename: file.external_attr >> 16 & 0o100 for file in packed} == wanted
    assert wanted["kairos_testing/vm/root/usr/local/sbin/lab-link"]


def test_a_source_distribution_has_the_text_of_the_licence(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "hatchling", "build", "-t", "sdist", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT / "plugins/store_sqlite", check=True, capture_output=True)
    (file,) = tmp_path.iterdir()
    with tarfile.open(file) as archive:
        member = archive.extractfile(f"{file.name.removesuffix('.tar.gz')}/LICENSE")
        assert member
        assert member.read().decode() == LICENCE


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    """Create a git repository from the working tree, including uncommitted changes."""
    path = tmp_path / "repository"
    path.mkdir()
    names = subprocess.run(
        ["git", "ls-files", "-co", "--exclude-standard", "-z"], cwd=ROOT, check=True, capture_output=True
    )
    packed = subprocess.run(
        ["tar", "-c", "--null", "--ignore-failed-read", "-T", "-"],
        cwd=ROOT, input=names.stdout, check=True, capture_output=True,
    )  # fmt: skip
    subprocess.run(["tar", "-x"], cwd=path, input=packed.stdout, check=True)
    author = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for command in (["init", "-q"], ["add", "-A"], [*author, "commit", "-qm", "As it is now"]):
        subprocess.run(["git", *command], cwd=path, check=True)
    return path


@pytest.mark.thorough
def test_an_install_from_git_takes_the_plugins_from_the_same_repository(
    tmp_path: Path, repository: Path, libraries: Path
) -> None:
    venv = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", str(venv)], check=True)
    (site,) = venv.glob("lib/python*/site-packages")
    (site / "libraries.pth").write_text(f"{libraries}\n")

    def install(wish: str) -> None:
        # Skip dependencies, because pip clones once per plugin. Checking one plugin is enough.
        pip = [str(venv / "bin/python"), "-m", "pip", "--disable-pip-version-check", "install", "-q"]
        command = [*pip, "--no-index", "--no-build-isolation", "--no-deps", wish]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    install(f"kairos-core[default] @ git+file://localhost{repository}")
    told = HeaderParser().parsestr(next(site.glob("kairos_core-*/METADATA")).read_text())
    extra = [need.partition(" ;")[0] for need in told.get_all("Requires-Dist", []) if need.endswith("'default'")]
    references = dict(need.split(" @ ") for need in extra)
    head = subprocess.run(["git", "rev-parse", "HEAD"], cwd=repository, check=True, capture_output=True, text=True)
    folders = {name: "plugins/" + name.removeprefix("kairos-").replace("-", "_") for name in BUNDLE}
    here = f"git+file://localhost{repository}@{head.stdout.strip()}"
    assert references == {name: f"{here}#subdirectory={folder}" for name, folder in folders.items()}
    assert all((repository / folder / "pyproject.toml").is_file() for folder in folders.values())
    install(f"kairos-store-sqlite @ {references['kairos-store-sqlite']}")
    listed = subprocess.run(
        [str(venv / "bin/kairos"), "plugins", "list"], cwd="/", check=True, capture_output=True, text=True
    )
    assert "kairos-store-sqlite" in listed.stdout
    kit = f"kairos-testing @ {here}#subdirectory=testing"
    assert f"{kit} ; extra == 'testing'" in told.get_all("Requires-Dist", [])
    demo = subprocess.run([str(venv / "bin/kairos"), "demo"], cwd="/", check=False, capture_output=True, text=True)
    assert shlex.split(demo.stderr.partition("Run: ")[2]) == [str(venv / "bin/python"), "-m", "pip", "install", kit]
