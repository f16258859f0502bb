"""The parts of the builder, and archives from a release. tests/release runs the real archive."""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import platform
import shutil
import subprocess
import sys
import tarfile
import threading
from collections.abc import Iterator
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path, PurePosixPath

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st
from kairos_deploy.archives import archive_name, find_archive
from kairos_deploy.builder import bytecode
from kairos_deploy.builder.conda import Package, pinned_packages, relocated, stripped
from kairos_deploy.builder.runtime import CONTENTS, FILES
from kairos_deploy.builder.wheels import MACHINES, constraints, pinned
from kairos_deploy.facts import ARCHITECTURES
from kairos_deploy.processes import DeployError

from kairos_app.cli import kairos
from kairos_app.install.tarball import ELF, pack
from kairos_sdk.host.releases import NAMESPACE, Release, is_signed

NAME = archive_name("arm64")


def test_a_packed_tree_has_modes_links_and_directories_whatever_the_order() -> None:
    tree = {"bin/run": b"#!/bin/sh", "lib/ë a.so": ELF, "lib/link": PurePosixPath("../BUILD")}
    assert pack(tree) == pack(dict(reversed(tree.items())))
    packed = pack(tree, is_continued=True) + pack({"BUILD": b""})
    with tarfile.open(fileobj=io.BytesIO(gzip.decompress(packed)), encoding="utf-8") as tar:
        found = {each.name: each.linkname or (each.isdir(), each.mode) for each in tar}
    assert found == {
        **dict.fromkeys(("kairos", "kairos/bin", "kairos/lib"), (True, 0o755)),
        **dict.fromkeys(("kairos/bin/run", "kairos/lib/ë a.so"), (False, 0o755)),
        "kairos/lib/link": "../BUILD",
        "kairos/BUILD": (False, 0o644),
    }


async def test_an_installed_archive_is_packed_again_without_the_laptops_modes(tmp_path, monkeypatch):
    packed = pack({"BUILD": b"1.0-abc\n", "bin/run": b"#!/bin/sh", "programs": PurePosixPath("bin")})
    subprocess.run(["tar", "-xzC", tmp_path], input=packed, check=True)
    (tmp_path / "kairos/PACKAGED").touch()
    (tmp_path / "kairos/bin/run").chmod(0o700)
    (tmp_path / "current").symlink_to("kairos")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "current"))
    archive = await find_archive(ARCHITECTURES[platform.machine()], None, tmp_path)
    assert archive.path.read_bytes() == packed


def test_a_stripped_program_is_smaller_and_still_runs(tmp_path: Path) -> None:
    original = Path(shutil.which("env")).read_bytes()
    assert (tmp_path / "env").write_bytes(stripped(original)) < len(original)
    (tmp_path / "env").chmod(0o755)
    assert subprocess.check_output([tmp_path / "env", "-i", "A=b"]) == b"A=b\n"


def test_relocation_keeps_the_offsets_in_a_program() -> None:
    assert relocated(ELF + b"/build/ssl\0next", b"/build", b"/usr") == ELF + b"/usr/ssl\0\0\0next"
    assert relocated(b"'/build/share'", b"/build", b"/usr") == b"'/usr/share'"


def test_requirements_are_those_of_a_node_in_the_tested_versions() -> None:
    wanted = ["PyYAML>=6", "a; sys_platform == 'win32'", "b; extra == 'x'", "c>=1; platform_machine == 'aarch64'"]
    found = pinned(wanted, "arm64")
    assert found.pop("pyyaml") in constraints().splitlines()
    assert found == {"c": "c>=1"}


@pytest.mark.parametrize("arch", MACHINES)
def test_each_package_of_the_runtime_is_pinned(arch: str) -> None:
    assert sorted(package.name for package in pinned_packages(arch)) == sorted(CONTENTS)


def test_python_imports_the_builders_bytecode(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bytecode, "CAN_COMPILE", True)
    monkeypatch.setattr(bytecode, "CACHE_TAG", sys.implementation.cache_tag)
    tree = bytecode.with_bytecode({"lib/example.py": b"print('compiled')"}) | {"lib/example.py": b""}
    subprocess.run(["tar", "-xzC", tmp_path], input=pack(tree), check=True)
    assert (
        subprocess.check_output([sys.executable, "-c", "import example"], cwd=tmp_path / "kairos/lib") == b"compiled\n"
    )


def test_a_failed_download_names_what_to_bring(tmp_path: Path) -> None:
    environment = {"XDG_CACHE_HOME": str(tmp_path), "KAIROS_CONDA_FORGE_URL": (tmp_path / "missing").as_uri()}
    result = CliRunner().invoke(kairos, ["build-archive", "arm64"], env=environment)
    (line,) = result.output.splitlines()
    assert result.exit_code == 1
    assert "`kairos fetch DIRECTORY --arch arm64` on a connected computer" in line
    assert list(tmp_path.glob("kairos/dist/*-arm64/[!.]*")) == []


def test_an_interrupted_download_is_not_taken_for_a_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a.conda").write_bytes(b"complete")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "Zoë's cache"))
    monkeypatch.setenv("KAIROS_CONDA_FORGE_URL", tmp_path.as_uri())
    package = Package(hashlib.sha256(b"complete").hexdigest(), "a.conda")
    package.download().write_bytes(b"comp")
    assert package.download().read_bytes() == b"complete"
    (tmp_path / "a.conda").unlink()
    assert package.download().read_bytes() == b"complete"


def new_key(path: Path) -> Path:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path], check=True)
    return path.with_suffix(".pub")


def sign(directory: Path, key: Path, namespace: str = NAMESPACE) -> None:
    (directory / "SHA256SUMS.sig").unlink(missing_ok=True)
    command = ["ssh-keygen", "-q", "-Y", "sign", "-n", namespace, "-f", key.with_suffix(""), directory / "SHA256SUMS"]
    subprocess.run(command, check=True)


def publish(directory: Path, build: bytes) -> None:
    for arch in MACHINES:
        (directory / archive_name(arch)).write_bytes(content := pack({"BUILD": build}))
    sums = (f"{hashlib.sha256(content).hexdigest()}  {archive_name(arch)}\n" for arch in MACHINES)
    (directory / "SHA256SUMS").write_text("".join(sums))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "release").mkdir()
    publish(tmp_path / "release", b"genuine")
    return tmp_path / "release"


@pytest.fixture(params=["directory", "url"])
def location(request: pytest.FixtureRequest, directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=directory)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/" if request.param == "url" else str(directory)
        server.shutdown()


async def test_an_archive_of_a_release_must_match_its_checksum(location: str, directory: Path, tmp_path: Path) -> None:
    assert (await find_archive("arm64", Release(location), tmp_path)).build == "genuine"
    (directory / archive_name("amd64")).write_bytes(pack({"BUILD": b"changed"}))
    with pytest.raises(DeployError, match="is damaged"):
        await find_archive("amd64", Release(location), tmp_path)


@pytest.mark.system
async def test_with_a_key_only_a_release_that_it_signed_is_accepted(
    location: str, directory: Path, tmp_path: Path
) -> None:
    key, other = new_key(tmp_path / "key"), new_key(tmp_path / "other")

    async def is_refused(reason: str, key: Path = key) -> None:
        with pytest.raises(DeployError, match=reason):
            await find_archive("arm64", Release(location, key), tmp_path)
        upgrade = CliRunner().invoke(
            kairos, ["upgrade", "agent", f"{location.rstrip('/')}/{NAME}", f"--release-key={key}"]
        )
        assert (upgrade.exit_code != 0, upgrade.output.count("Error: ")) == (True, 1)
        assert reason in upgrade.output
        assert "SHA256SUMS" in install(key)

    def install(key: Path) -> str:
        command = ["sh", FILES / "install.sh", "--key", key, "--directory", tmp_path / "opt", location]
        return subprocess.run(command, capture_output=True, text=True, check=False).stderr

    await is_refused("SHA256SUMS.sig")
    sign(directory, key, "git")
    await is_refused("is not signed with")
    sign(directory, key)
    assert (await find_archive("arm64", Release(location, key), tmp_path)).build == "genuine"
    assert "does not run here" in install(key)  # it was verified and unpacked, and has no Python
    await is_refused("is not signed with", other)
    await is_refused("not an Ed25519 public key", key.with_suffix(""))
    publish(directory, b"forged")
    await is_refused("is not signed with")


@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_not_a_signature(signature: bytes) -> None:
    key = b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI" + b"B" * 43
    assert not is_signed(b"sums", signature, key)
