"""The files of `./run dist`, checked with the tools that users install them with."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from release import packages
from release.tools import native_architecture

from kairos_core.version import __version__
from kairos_sdk.host.releases import Release
from kairos_testing.agents import Agent, Network, until
from kairos_testing.lab import Lab

ROOT = Path(__file__).parents[2]
pytestmark = [
    pytest.mark.system,
    pytest.mark.thorough,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="chroot and systemd need root"),
]

KAIROS = "/usr/local/bin/kairos"


def output(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=cwd)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("dist")
    key = directory.with_suffix(".key")
    output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    output(ROOT / "run", "dist", "--arch", native_architecture(), "--no-refresh", "--output", directory, "--sign", key)
    return directory


def only(directory: Path, pattern: str) -> Path:
    (found,) = directory.glob(pattern)
    return found


def test_the_checksums_are_signed_and_cover_every_file(dist: Path) -> None:
    checked = output("sha256sum", "--check", "SHA256SUMS", cwd=dist).splitlines()
    assert set(checked) == {f"{file.name}: OK" for file in dist.iterdir() if file.stem != "SHA256SUMS"}
    assert len(Release(str(dist), dist.with_suffix(".key.pub")).checksums()) == len(checked)


def test_the_release_includes_third_party_licenses_and_a_man_page_with_subcommands(dist: Path) -> None:
    licenses, manual = (dist / "LICENSES.txt").read_text(), (dist / "kairos.1").read_text()
    for part in (
        "conda-forge/noarch/sysroot_linux",
        "GNU LESSER GENERAL PUBLIC LICENSE",
        "\ncryptography ",
        "\nzeroconf ",
    ):
        assert part in licenses
    for part in ("kairos role set", "kairos vpn peer add", "\\-\\-purge"):
        assert part in manual


async def test_the_deb_package_can_be_installed_upgraded_and_purged_cleanly(dist: Path, tmp_path: Path) -> None:
    root, newer = tmp_path / "root", tmp_path / "newer.deb"
    old = packages.unpack(only(dist, "*.tar.gz"), root)
    new = old.with_name("99.0.0-newer")
    (root / old.relative_to("/")).rename(root / new.relative_to("/"))
    (root / new.relative_to("/") / "BUILD").write_text(new.name)
    packages.pack_deb(root, new, native_architecture(), newer, "99.0.0")
    async with Lab(1, systemd=True) as lab:
        [machine] = lab.machines
        agent = Agent(machine)

        async def run(script: str) -> str:
            done = await machine.run("sh", "-ec", script, timeout=300)
            # On a lab machine, /opt is a mount point.
            assert [line for line in done.stderr.splitlines() if "dpkg: warning" in line and "'/opt'" not in line] == []
            return done.stdout

        async def running_version() -> Path:
            await until([agent], lambda _: True, 60, "an answer")
            return Path(await run("readlink /proc/$(systemctl show --value -p MainPID kairos)/exe")).parent.parent

        traces = "find /opt/kairos /usr/local/bin /usr/local/share /usr/bin /etc/systemd -name '*kairos*' || true"
        before = await run(traces)
        await run(f"dpkg --install {only(dist, '*.deb')}")
        agent.configure(Network.new(1).cloud_config(role="none"))
        await run(f"{KAIROS} install")
        assert "ExecStart=/opt/kairos/current/bin/kairos " in await run("systemctl cat kairos")
        assert await running_version() == old
        complete = "COMP_WORDS=(kairos sta); COMP_CWORD=1; _kairos_completion " + KAIROS + "; echo ${COMPREPLY[@]}"
        offered = await run(f"bash -c '. /usr/local/share/bash-completion/completions/kairos; {complete}'")
        assert sorted(offered.split()) == ["start", "status"]

        assert "restarted the agent" in await run(f"dpkg --install {newer}")
        assert await running_version() == new
        assert (await run("ls -A /opt/kairos")).split() == [new.name, "current"]

        await run("mkdir /opt/kairos/plugins; dpkg --purge kairos")
        assert await run(traces) == before
        assert "kairos" not in await run("ps -e -o comm")
        assert any(machine.path("/var/lib/kairos").iterdir()), "the node's identity must stay"


def test_the_rpm_installs_and_erases_cleanly(dist: Path, busybox_root: Callable[[Path], Path], tmp_path: Path) -> None:
    root = busybox_root(tmp_path / "root")
    rpm = ("rpm", "--root", root, "--dbpath", "/var/lib/rpm")
    required = output(*rpm, "--query", "--package", "--requires", only(dist, "*.rpm")).splitlines()
    assert {each for each in required if not each.startswith("rpmlib(")} == {"/bin/sh"}
    output(*rpm, "--install", "--nodeps", only(dist, "*.rpm"))  # no package owns busybox's /bin/sh
    assert output("chroot", root, "/bin/env", "PATH=/bin", KAIROS, "--version").split()[-1] == __version__
    assert output(*rpm, "--verify", "--nodeps", "kairos") == ""
    output(*rpm, "--erase", "kairos")
    assert [path for name in ("opt", "usr") for path in (root / name).rglob("*kairos*")] == []


def unpack_image(reference: str, root: Path) -> dict[str, list[str]]:
    """Let skopeo verify an image, and unpack its layers. Return its settings."""
    copy = root.with_name("image")
    output("skopeo", "--insecure-policy", "copy", reference, f"dir:{copy}")
    manifest = json.loads((copy / "manifest.json").read_text())
    root.mkdir(exist_ok=True)
    for layer in manifest["layers"]:
        output("tar", "-xf", copy / layer["digest"].partition(":")[2], "-C", root)
    return json.loads((copy / manifest["config"]["digest"].partition(":")[2]).read_text())["config"]


async def test_the_container_image_passes_the_self_test_and_has_nft(dist: Path, tmp_path: Path) -> None:
    root = tmp_path / "root"
    settings = unpack_image(f"oci-archive:{only(dist, '*-image-*.tar')}", root)
    inside = ("chroot", str(root), "/bin/env", "-i", *settings["Env"])
    async with Lab(1) as lab:
        [machine] = lab.machines
        for name in ("proc", "dev"):
            (root / name).mkdir(exist_ok=True)
            await machine.run("mount", "--rbind", f"/{name}", str(root / name))
        tested = await machine.run(*inside, *settings["Entrypoint"], "self", "test", timeout=120)
        assert tested.stdout.endswith("opened a TLS stream\n")
        assert (
            "inet test" in (await machine.run(*inside, "sh", "-c", "nft add table inet test; nft list tables")).stdout
        )


async def test_the_bundle_installs_kairos_without_writing_usr_bin_kairos(
    dist: Path, busybox_root: Callable[[Path], Path], tmp_path: Path
) -> None:
    root = busybox_root(tmp_path / "root")
    (root / "usr/bin").mkdir()
    (root / "usr/bin/kairos").write_text("the operating system's")
    bundle = root / "tmp/bundle"
    unpack_image(f"docker-archive:{only(dist, '*-bundle-*.tar')}", bundle)
    shutil.copy(bundle / "kairos/bin/kairos", bundle / "kairos/bin/agent-provider-example")
    async with Lab(1) as lab:
        [machine] = lab.machines
        for name in ("proc", "dev"):
            await machine.run("mount", "--rbind", f"/{name}", str(root / name))
        script = "PATH=/bin; cd /tmp/bundle; /bin/sh run.sh"
        await machine.run("chroot", str(root), "/bin/sh", "-c", script, timeout=300)
    shutil.rmtree(bundle)
    for command in (KAIROS, "/usr/local/bin/agent-provider-example"):
        assert output("chroot", root, "/bin/env", "PATH=/bin", command, "--version").split()[-1] == __version__
    assert (root / "usr/bin/kairos").read_text() == "the operating system's"
