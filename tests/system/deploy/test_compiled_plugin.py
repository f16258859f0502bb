"""A laptop with `uv tool` and the newest Python brings a plugin with a real compiled library to the machines."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from importlib.metadata import distributions
from pathlib import Path

import pytest
from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.conda import pinned_packages
from kairos_deploy.builder.wheels import download_wheels

from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.ssh_site import ARCH, Site
from tests.install.test_checked_plugin_changes import wheel

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(1800)]

NEWEST_PYTHON = "3.15"
LIBRARY = "regex"
"""It has a wheel for each version of Python."""

JOB = """
import asyncio
import sys
from pathlib import Path

import regex
from kairos_core import Job, hookimpl

class Search(Job):
    async def run(self, host):
        found = regex.search("(?:kairos){e<=1}", "a kaihos cluster")[0]
        (module,) = (each for name, each in sys.modules.items() if name.endswith("._regex"))
        Path("/run/search").write_text(f"{found} {module.__file__}")
        await asyncio.Event().wait()

@hookimpl
def register_job(register):
    register("search", Search)
"""


@pytest.fixture
def mirror(wheels: Path) -> Iterator[Path]:
    """A directory that the laptop's user can read, with Python, uv, and all that the laptop would download."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        install_packages(
            [f"python {NEWEST_PYTHON}.* *_cp{NEWEST_PYTHON.replace('.', '')}", "uv"],
            directory / "python",
            lambda *_: None,
        )
        index = directory / "index"
        pip = (sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:", f"--dest={index}")
        core = next(wheels.glob("kairos_core-*.whl"))
        own = [each for each in wheels.glob("kairos_*.whl") if each != core and "_testing-" not in each.name]
        newest = (*pip[:3], f"--python={directory}/python/bin/python", *pip[3:])
        subprocess.run([*newest, core, *own, LIBRARY], check=True)
        version = next(index.glob(f"{LIBRARY}-*.whl")).name.split("-")[1]
        needs = [line for each in distributions(path=list(map(str, (core, *own)))) for line in each.requires or ()]
        download_wheels(
            [*(each for each in needs if not each.startswith("kairos-")), f"{LIBRARY}=={version}"],
            ARCH,
            directory / "pinned",
        )
        shutil.copytree(directory / "pinned", index, dirs_exist_ok=True)
        wheel(directory, "acme_search", 1, JOB, LIBRARY)
        for package in pinned_packages(ARCH):
            copy = directory / "conda-forge" / package.path
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(package.download(), copy)
        yield directory


async def test_a_compiled_library_runs_on_the_machines(mirror: Path, site: Site) -> None:
    site.env |= {
        "XDG_CACHE_HOME": f"{site.home}/empty-cache",
        "UV_TOOL_BIN_DIR": f"{site.home}/bin",
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": f"{mirror}/index",
        "KAIROS_CONDA_FORGE_URL": f"file://{mirror}/conda-forge",
    }
    uv = f"{mirror}/python/bin/uv tool install --compile-bytecode --no-index --find-links {mirror}/index"
    await site.sh(f"{uv} --python {mirror}/python/bin/python 'kairos-core[default]' --with {LIBRARY}")
    await site.sh(f"kairos plugins install {mirror}/acme_search-1-py3-none-any.whl")
    compiled = await site.sh("find .local/share/uv/tools -name '_regex.*.so'")
    assert f".cpython-{NEWEST_PYTHON.replace('.', '')}-" in compiled.stdout

    site.publish_fake_k3s()
    machines = [await site.add(name) for name in ("node-1", "node-2")]
    output = (await site.sh("kairos deploy node-1 node-2 --without-plugin shares")).stdout
    assert f"Plugin acme-search 1: goes to the machines, with {LIBRARY} " in output
    for machine in machines:
        await eventually(lambda machine=machine: machine.run("test", "-s", "/run/search"), 60)
        found, module = (await machine.run("cat", "/run/search")).stdout.split()
        assert found == "kaihos"
        assert module.startswith("/opt/kairos/")
        assert f".cpython-{PYTHON_VERSION.replace('.', '')}-" in module
        assert "kairos-shares" not in (await machine.run("/usr/local/bin/kairos", "plugins", "list")).stdout
