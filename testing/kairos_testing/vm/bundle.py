"""Builds a read-only disk with Kairos and its dependencies, for the virtual machines' Python.

The code comes from the given projects, built as for a release. pip or uv finds the dependencies for the Python of the
machines, not for the one that runs the test.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from kairos_testing.vm.command import must
from kairos_testing.vm.disk import make_disk, megabytes_of
from kairos_testing.vm.system import PLACE, PYTHON_VERSION, System

PLATFORMS = ("manylinux_2_17_x86_64", "manylinux2014_x86_64", "manylinux_2_28_x86_64")

SHARED = f"/{PLACE}/shared"
"""Where the machines see the files that a test shares with them."""


def make_bundle(projects: Sequence[Path], system: System, directory: Path, shared: Sequence[Path] = ()) -> Path:
    """Build the given Python projects, and install them with dependencies on a new disk. Return it. Raises LabError.

    The disk also gets a copy of each file in `shared`.
    """
    wheels = directory / "wheels"
    tree = directory / "bundle"
    wheels.mkdir(parents=True)
    for project in projects:
        must(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", wheels, cwd=project)
    _install(sorted(wheels.glob("*.whl")), tree, PYTHON_VERSION)
    add_kit(tree)
    _compile(tree, system)
    copies = tree / Path(SHARED).name
    copies.mkdir()
    for file in shared:
        shutil.copy(file, copies)
    disk = directory / "bundle.img"
    make_disk(tree, disk, megabytes_of(tree) * 5 // 4 + 16)
    shutil.rmtree(tree)
    return disk


def add_kit(tree: Path) -> None:
    """Copy the test kit into a package directory if it is missing, so that the virtual machines can run its fakes."""
    kit = Path(__file__).parents[1]
    if not (tree / kit.name).exists():
        shutil.copytree(kit, tree / kit.name, ignore=shutil.ignore_patterns("__pycache__"))


def _install(wheels: Sequence[Path], tree: Path, version: str) -> None:
    platforms = [word for platform in PLATFORMS for word in ("--platform", platform)]
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "-q", "--no-compile", *platforms]
    if find_spec("pip") is None:  # environments created by uv have no pip
        pip = ["uv", "pip", "install", "-q", "--python", sys.executable, "--python-platform", "x86_64-manylinux_2_28"]
    must(*pip, "--target", tree, "--python-version", version, "--only-binary=:all:", *wheels)


def _compile(tree: Path, system: System) -> None:
    """Precompile the modules with the VMs' Python, since bytecode cannot be cached later on a read-only disk."""
    # The mount is in its own namespace, so it disappears when the command exits.
    script = 'mount --bind "$1" "$2" && exec chroot "$3" /usr/bin/python3 -m compileall -q "/$4"'
    must("unshare", "--mount", "sh", "-c", script, "compile", tree, system.tree / PLACE, system.tree, PLACE)
