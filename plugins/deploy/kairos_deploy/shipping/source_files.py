"""Finds the files of a distribution where Python imports them, if neither its installer nor a wheel lists them."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path

from kairos_deploy.builder.cache import digest
from kairos_deploy.processes import DeployError


def module_files(modules: Iterable[str]) -> dict[str, Path]:
    """Return the files of those top-level modules that exist, by their paths in site-packages. Raises DeployError."""
    found = {}
    for spec in filter(None, map(find_spec, sorted(filter(str.isidentifier, modules)))):
        if not spec.has_location or not spec.origin:
            raise DeployError(f"its package {spec.name} is shared with other distributions")
        root = Path(spec.origin).parent if spec.submodule_search_locations else Path(spec.origin)
        for file in _walk(root) if root.is_dir() else [root]:
            found[file.relative_to(root.parent).as_posix()] = file
    if not found:
        raise DeployError("its modules cannot be found")
    return found


def without_private_files(files: Mapping[str, Path], project: Path) -> dict[str, Path]:
    """Leave out what Git ignores. Raises DeployError for a file that may be either a secret or the package's data."""
    tracked = _git_files(project, "--cached", "--recurse-submodules")
    untracked = _git_files(project, "--others", "--exclude-standard")
    if tracked is None or untracked is None:
        if (project / ".gitignore").exists():
            raise DeployError("Git does not say which of its files it ignores")
        tracked = set()
        untracked = {file.resolve() for file in files.values()}
    for file in files.values():
        if file.resolve() in untracked and file.suffix not in (".py", ".pyi", ".typed"):
            raise DeployError(f"{file} could be private, because it is not in Git")
    unignored = tracked | untracked
    # setuptools-scm and hatch-vcs write _version.py, which the package imports and Git ignores.
    return {path: file for path, file in files.items() if file.resolve() in unignored or file.name == "_version.py"}


def fingerprint(project: Path) -> str:
    """Return a hash that changes whenever a project's file is written, added or removed. Raises OSError."""
    files = [*_walk(project), *filter(Path.exists, [project / ".gitignore"])]
    return digest(*(f"{file.as_uri()} {file.stat().st_size} {file.stat().st_mtime_ns}" for file in sorted(files)))


def _walk(root: Path) -> Iterator[Path]:
    """Yield a directory's files, except hidden ones such as .env, bytecode, and virtual environments."""
    for parent, directories, names in os.walk(root):
        if "pyvenv.cfg" in names:
            directories.clear()
            continue
        directories[:] = [each for each in directories if not each.startswith(".") and each != "__pycache__"]
        yield from filter(Path.is_file, (Path(parent, name) for name in names if not name.startswith(".")))


def _git_files(project: Path, *options: str) -> set[Path] | None:
    """Return None without Git, or outside a repository."""
    try:
        done = subprocess.run(["git", "ls-files", "-z", *options], cwd=project, capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return None
    return {(project / os.fsdecode(name)).resolve() for name in done.stdout.split(b"\0") if name}
