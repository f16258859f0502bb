"""A cluster with a third-party plugin and without the DHT keeps this choice, from its deployment to a repair."""

from __future__ import annotations

import asyncio
import json
import platform
import shutil
import subprocess
import tempfile
import zipfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab
from kairos_testing.ssh_site import ARCH, Site, erase, new_site
from tests.system.conftest import make_venv, pip_install
from tests.test_plugin_how_to import README, examples

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(2400)]

JOB = """
import asyncio
from pathlib import Path

import {library}
from kairos_core import Job, hookimpl

class Marker(Job):
    async def run(self, host):
        Path("/run/{name}").write_text("{version}")
        await asyncio.Event().wait()

@hookimpl
def register_job(register):
    register("{name}", Marker)
"""
DECLARED = "iniconfig"
UNDECLARED = "sortedcontainers"
"""Two libraries that the laptop has, and a release does not."""


def write_wheel(directory: Path, name: str, version: str, code: str) -> Path:
    info = f"acme_{name}-{version}.dist-info"
    files = {
        f"acme_{name}.py": code,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: acme-{name}\nVersion: {version}\nRequires-Dist: {DECLARED}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[kairos.plugins]\n{name} = acme_{name}\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{each},,\n" for each in (*files, f"{info}/RECORD"))
    path = directory / f"acme_{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for each in files.items():
            wheel.writestr(*each)
    return path


def install_plugin(venv: Path, name: str, version: str, library: str = DECLARED) -> None:
    path = write_wheel(venv, name, version, JOB.format(name=name, version=version, library=library))
    pip_install(venv, path)
    path.unlink()


def uninstall(venv: Path, *names: str) -> None:
    subprocess.run([venv / "bin/python", "-m", "pip", "uninstall", "--quiet", "--yes", *names], check=True)


@pytest.fixture
def venv(wheels: Path, libraries: Path) -> Iterator[Path]:
    """An installation from wheels, without the DHT, that the laptop's user can read."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        shutil.copytree(libraries, directory / "libraries", symlinks=True).chmod(0o755)
        shutil.copytree(wheels, directory / "wheels", ignore=shutil.ignore_patterns("*_dht-*", "*_testing-*"))
        yield make_venv(directory / "venv", directory / "wheels", directory / "libraries", "--compile")


@pytest.fixture
def release(venv: Path, archive_for: Callable[[str], Path]) -> Path:
    """The archive of a full release."""
    archive = archive_for(ARCH)
    return shutil.copytree(archive.parent, venv.with_name("release")) / archive.name


@pytest.fixture
async def site(venv: Path) -> AsyncIterator[Site]:
    built = subprocess.check_output([venv / "bin/kairos", "build-archive", ARCH], text=True)  # the lab has no mirror
    async with Lab(systemd=True) as lab:
        site = await new_site(lab, await lab.add("laptop"), Path(built.strip()))
        site.file("bin/kairos").symlink_to(venv / "bin/kairos")
        site.publish_fake_k3s()
        yield site


async def deploy(site: Site, arguments: str) -> str:
    """Run `kairos deploy`. The machines accept SSH only meanwhile."""
    await asyncio.gather(*(each.run("systemctl", "start", "sshd") for each in site.machines))
    done = await site.sh(f"kairos deploy {arguments} --yes")
    await asyncio.gather(*(each.run("systemctl", "stop", "sshd") for each in site.machines))
    return done.stdout


def plugins_of(listing: str) -> set[tuple[str, str, str]]:
    return {(row["distribution"], row["version"], row["state"]) for row in json.loads(listing)}


async def test_the_machines_have_the_chosen_plugins_after_each_step(release: Path, site: Site, venv: Path) -> None:
    official = plugins_of((await site.sh("kairos plugins list --json")).stdout)
    assert "kairos-discovery-dht" not in {name for name, _, _ in official}

    async def check(version: str) -> None:
        for machine in site.machines:
            listed = await machine.run("/usr/local/bin/kairos", "plugins", "list", "--json")
            assert plugins_of(listed.stdout) == official | {("acme-ups", version, "loaded")}, machine.name
            await eventually(lambda machine=machine: machine.run("grep", "-x", version, "/run/ups"), 30)

    # Deploy. The plugin that is left out stays on the laptop, and is never named again.
    install_plugin(venv, "ups", "1")
    install_plugin(venv, "private", "1")
    await site.add("node-1")
    output = await deploy(site, "node-1 --without-plugin private")
    assert f"Plugin acme-ups 1: goes to the machines, with {DECLARED}" in output
    await check("1")

    # Add a machine, while the laptop has a plugin that fails there.
    install_plugin(venv, "fan", "1", UNDECLARED)
    worker = await site.add("node-2")
    assert "leaving out acme-fan, because" in await deploy(site, "node-2")
    await check("1")
    uninstall(venv, "acme-fan")

    # Upgrade the plugin.
    install_plugin(venv, "ups", "2")
    assert "Plugin acme-ups 2: goes to the machines" in (await site.sh("kairos upgrade agent --yes")).stdout
    await check("2")

    # Undo that and repeat it. An older version on the laptop changes nothing.
    await site.sh("kairos rollout undo agent --yes")
    await check("1")
    await site.sh("kairos upgrade agent --yes")
    install_plugin(venv, "ups", "1")
    assert "--with-plugin acme-ups" in (await site.sh("! kairos upgrade agent --yes 2>&1")).stdout

    # Survive a broken version of it.
    install_plugin(venv, "ups", "3", UNDECLARED)
    halted = await site.sh("kairos upgrade agent --yes 2>&1", check=False)
    assert halted.code == 1, halted.stdout
    assert UNDECLARED in halted.stdout
    await site.sh("kairos rollout abort agent")
    await check("2")

    # Upgrade with a full release. Only the machines still have the plugin.
    uninstall(venv, "acme-ups")
    assert "The rollout is complete" in (await site.sh(f"kairos upgrade agent {release} --yes")).stdout
    await check("2")

    # Replace a machine, from that release.
    install_plugin(venv, "ups", "2")
    await erase(worker)
    site.machines.remove(worker)
    await site.sh(f"ssh-keygen -R {worker.ipv4}")
    await site.adopt(worker)
    assert "replacing the offline node-2" in await deploy(site, f"node-2 --release {release.parent}")
    await check("2")
    await eventually(lambda: site.sh("kairos status | grep 'all 2 machines are ready'"), 60)


async def test_the_plugin_of_the_readme_shows_up_although_the_bridge_was_running(site: Site, venv: Path) -> None:
    await site.add("node-1")
    await deploy(site, "node-1")
    wheel = write_wheel(site.file(""), "kernels", "1", examples(README)[0])
    await site.laptop.run("chown", "-R", "admin", str(venv))

    await site.sh(f"kairos plugins install ./{wheel.name}")
    await site.sh("kairos upgrade agent --yes")

    await eventually(lambda: site.sh(f"kairos status --verbose | grep '^kernels .*{platform.release()}'"), 60)
