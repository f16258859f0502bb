"""Installs the plugins of examples/ for one test. They are not in the .venv, where every agent would load them."""

import os
import subprocess
import sys
import sysconfig
import tempfile
import venv
import zipfile
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).parents[1] / "examples"

TEST_RUNS = [
    pytest.param("kairos-discovery-dns", "", marks=pytest.mark.integration),
    pytest.param("kairos-net-interface", "", marks=pytest.mark.integration),
    pytest.param("kairos-engine-rke2", "conformance", marks=pytest.mark.system),
    pytest.param("kairos-engine-rke2", "not conformance", marks=[pytest.mark.system, pytest.mark.thorough]),
]
"""Each example, with an expression that selects some of its tests."""


def install_example(project: Path, *directories: Path) -> None:
    """Build an example's wheel, and unpack it into directories that are on a Python's path."""
    with tempfile.TemporaryDirectory() as output:
        build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={output}"]
        subprocess.run(build, cwd=project, check=True)
        [wheel] = Path(output).glob("*.whl")
        with zipfile.ZipFile(wheel) as files:
            for directory in directories:
                files.extractall(directory)


def environment_with(project: Path, directory: Path) -> Path:
    """Create a virtual environment with this one's packages and an example. Return the directory of its programs."""
    venv.create(directory, symlinks=True)
    [site] = directory.glob("lib/python*/site-packages")
    (site / "kairos.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    install_example(project, site)
    program = directory / "bin/kairos"
    program.write_text(f"#!{directory}/bin/python\nfrom kairos_app.cli import main\nraise SystemExit(main())\n")
    program.chmod(0o755)
    return program.parent


def run_example_tests(project: Path, selection: str, programs: Path) -> None:
    """Run an example's tests with the programs from `environment_with`. Raises CalledProcessError if one fails."""
    path = os.pathsep.join((str(programs), os.environ["PATH"]))
    environment = {**os.environ, "PATH": path, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    options = ["-q", "-p", "no:cacheprovider", "-p", "pytest_asyncio.plugin", "-k", selection]
    subprocess.run(["python", "-P", "-m", "pytest", *options], cwd=project, env=environment, check=True)
