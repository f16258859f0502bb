"""Installs another commit of this repository, to compare it with the working tree."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

from kairos_testing.kubernetes.cache import cached

ROOT = Path(__file__).parents[2]
BUILD = "import sys; from hatchling.build import build_wheel; build_wheel(sys.argv[1])"

SYSTEM_PYTHON = "/usr/bin/python3"
"""The Python for the releases up to 0.8.0, which cannot take a backup on Python 3.15."""

LAST_WITH_SYSTEM_PYTHON = "ed89893c"

LAST_RELEASE = "7e9b58bb"
"""The commit with which a benchmark compares the working tree by default."""


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True)


def runtime_of(commit: str) -> tuple[str, Path]:
    """Return the Python that runs a commit, and a directory with its libraries."""
    project = tomllib.loads(_git("show", f"{commit}:pyproject.toml"))["project"]
    if project["requires-python"] != ">=3.11":
        return sys.executable, Path(sysconfig.get_path("purelib"))
    return SYSTEM_PYTHON, cached(f"libraries-{Path(SYSTEM_PYTHON).resolve().name}", _install_released_libraries)


def _install_released_libraries(directory: Path) -> None:
    commit = LAST_WITH_SYSTEM_PYTHON
    names = _git("ls-tree", "--name-only", commit, "plugins/").split()
    files = ("pyproject.toml", *(f"{name}/pyproject.toml" for name in names))
    projects = [tomllib.loads(_git("show", f"{commit}:{file}"))["project"] for file in files]
    needs = {each for project in projects for each in project["dependencies"] if not each.startswith("kairos-")}
    constraints = directory / "constraints.txt"
    constraints.write_text(_git("show", f"{commit}:constraints.txt"))
    pip = (sys.executable, "-m", "pip", f"--python={SYSTEM_PYTHON}", "install", "--quiet", f"--target={directory}")
    subprocess.run([*pip, f"--constraint={constraints}", "pip", "hatchling", "editables", *needs], check=True)


def install_commit(commit: str, directory: Path) -> str:
    """Install a commit of this repository, and return its `kairos` executable."""
    python, libraries = runtime_of(commit)
    source = directory / "source"
    wheels = directory / "wheels"
    home = directory / "venv"
    source.mkdir(parents=True)
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
    for project in (source, *source.glob("plugins/*/")):
        subprocess.run([sys.executable, "-c", BUILD, wheels], cwd=project, check=True)
    subprocess.run([python, "-m", "venv", "--without-pip", home], check=True)
    (site,) = home.glob("lib/python*/site-packages")
    for wheel in wheels.iterdir():
        with zipfile.ZipFile(wheel) as files:
            files.extractall(site)
    for library in libraries.iterdir():
        if "kairos" not in library.name.lower() and library.suffix != ".pth":
            (site / library.name).symlink_to(library)
    # Otherwise the agent would compile its modules, which costs memory and writes to the disk.
    subprocess.run([python, "-m", "compileall", "-q", *site.glob("kairos_*/")], check=True)
    scripts = tomllib.loads((source / "pyproject.toml").read_text())["project"]["scripts"]
    module, function = scripts["kairos"].split(":")
    program = home / "bin/kairos"
    program.write_text(f"#!{home}/bin/python\nfrom {module} import {function}\n{function}()\n")
    program.chmod(0o755)
    return str(program)
