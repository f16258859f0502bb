"""Small archives with the layout of a release of Kairos. All of them run the code of this Python environment."""

from __future__ import annotations

import hashlib
import shutil
import sysconfig
import tarfile
import venv
from pathlib import Path

from kairos_core.version import __version__

_LAUNCHER = """#!/bin/sh
program=$(readlink -f "$0")
exec "${program%/*}/python" -P -m kairos_app.cli "$@"
"""


def build_name(number: int) -> str:
    return f"{__version__}-build{number}"


def write_tree(tree: Path, build: str) -> None:
    """Write an unpacked archive."""
    venv.EnvBuilder(symlinks=True).create(tree)
    [packages] = tree.glob("lib/python*/site-packages")
    (packages / "kairos.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    (tree / "BUILD").write_text(f"{build}\n")
    (tree / "bin/kairos").write_text(_LAUNCHER)
    (tree / "bin/kairos").chmod(0o755)
    (tree / "libexec").mkdir()
    with (tree / "bin/python").open("rb") as program:  # its header gives the archive's architecture
        (tree / "libexec/python").write_bytes(program.read(100))


def write_archive(directory: Path, build: str) -> Path:
    """Write an archive and its SHA256SUMS into a new directory, and return the archive."""
    tree = directory / "kairos"
    file = directory / f"kairos-{build}.tar.gz"
    write_tree(tree, build)
    with tarfile.open(file, "w:gz") as archive:
        archive.add(tree, tree.name)
    shutil.rmtree(tree)
    (directory / "SHA256SUMS").write_text(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n")
    return file
