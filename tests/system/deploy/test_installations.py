"""`kairos deploy` builds the nodes' archive on a laptop that has no apt, no dpkg and no clone."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from kairos_deploy.builder.conda import pinned_packages
from kairos_deploy.builder.wheels import download_wheels

from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.ssh_site import ARCH, ROOT

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def mirrors() -> Iterator[Path]:
    """A directory that the laptop's user can read, with uv and with copies of what the laptop would download."""
    projects = (ROOT / "pyproject.toml", *ROOT.glob("plugins/*/pyproject.toml"))
    declared = {each for file in projects for each in tomllib.loads(file.read_text())["project"]["dependencies"]}
    requirements = [each for each in declared if not each.startswith("kairos-")]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        pip = (sys.executable, "-m", "pip", "--quiet")
        subprocess.run([*pip, "install", f"--target={directory}/uv", "uv"], check=True)
        download_wheels(requirements, ARCH, directory / "index")
        options = (f"--dest={directory}/index", "--only-binary=:all:", f"-c{ROOT}/constraints.txt")
        subprocess.run([*pip, "download", *options, "hatchling", *requirements], check=True)
        for package in pinned_packages(ARCH):
            copy = directory / "conda-forge" / package.path
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(package.download(), copy)
        yield directory


async def install_and_deploy(site, mirrors: Path, source: str) -> None:
    for program in filter(None, map(shutil.which, ("apt", "apt-get", "dpkg", "dpkg-deb", "strip"))):
        await site.laptop.run("mount", "--bind", "/dev/null", program)
    site.env |= {
        "XDG_CACHE_HOME": f"{site.home}/Zoë's cache",
        "UV_TOOL_DIR": f"{site.home}/Zoë tools",
        "UV_TOOL_BIN_DIR": f"{site.home}/bin",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": f"{mirrors}/index",
        "KAIROS_CONDA_FORGE_URL": f"file://{mirrors}/conda-forge",
    }
    await site.sh(
        f"{mirrors}/uv/bin/uv tool install --compile-bytecode --no-index --find-links {mirrors}/index {source}"
    )
    assert "Zoë tools" in (await site.sh('readlink -f "$(command -v kairos)"')).stdout
    await site.deploy_cluster(real=True)
    assert (await site.sh("kubectl get nodes --no-headers")).stdout.split().count("Ready") == 2
    files = (await site.machines[0].run("find", "/opt/kairos/current/lib/")).stdout
    assert "/__pycache__/os.cpython-311.pyc" in files
    assert "UNCOMPILED" not in files


async def test_an_installation_from_a_git_url_deploys_real_kubernetes(site, mirrors: Path) -> None:
    await site.laptop.run("git", "clone", "--quiet", "--bare", "--no-local", str(ROOT), f"{mirrors}/kairos.git")
    url = f"git+file://{mirrors}/kairos.git"
    engine = f"kairos-engine-kubeadm @ {url}#subdirectory=plugins/engine_kubeadm"
    await install_and_deploy(
        site, mirrors, f"--python {sys.executable} 'kairos-core[default] @ {url}' --with '{engine}'"
    )


async def test_an_installation_from_wheels_with_conda_forges_python_deploys_real_kubernetes(
    site, mirrors: Path, wheels: Path
) -> None:
    shutil.copytree(wheels, mirrors / "wheels")
    (mirrors / "wheels").chmod(0o755)
    await asyncio.to_thread(install_packages, ["python 3.15.*"], mirrors / "python", lambda *_: None)
    options = f"--python {mirrors}/python/bin/python --find-links {mirrors}/wheels"
    await install_and_deploy(site, mirrors, f"{options} 'kairos-core[default]' --with kairos-engine-kubeadm")
