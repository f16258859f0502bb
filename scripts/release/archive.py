"""Builds the self-contained archive: the cached runtime, followed by Kairos and all its plugins."""

from __future__ import annotations

import shutil
import tempfile
import zipfile
from importlib.metadata import distributions
from pathlib import Path

from kairos_core.version import __version__, commit
from release import tarball
from release.cache import FILES, ROOT, BuildError, cached, digest, say
from release.debian import PYTHON
from release.runtime import SITE, compile_bytecode, native_architecture, projects, runtime, write_launcher

MAX_SIZE = 45_000_000


def archive(architecture: str) -> Path:
    """Return the path of the archive in the cache. It is built only if one of its inputs has changed."""
    base, own = runtime(architecture), kairos_files()
    build = f"{__version__}-{digest(architecture, base.name, own.name)}"
    name = f"kairos-{__version__}-linux-{architecture}.tar.gz"
    return cached(f"archive-{architecture}", build, lambda into: _join(base, own, build, into / name)) / name


def kairos_files() -> Path:
    """Build the part of the release that is the same on every architecture, and return its directory.

    The directory contains `root/kairos` and `kairos.tar.gz`.
    """
    patterns = ("pyproject.toml", "README.md", "LICENSE", "kairos_*/**/*")
    found = [path for project in projects() for pattern in patterns for path in project.glob(pattern)]
    found += [ROOT / "hatch_build.py", ROOT / "constraints.txt", *Path(__file__).parent.rglob("*")]
    files = sorted(path for path in found if path.is_file() and "__pycache__" not in path.parts)
    key = digest(commit() or "", *(str(file.relative_to(ROOT)) for file in files), *files)
    return cached("kairos", key, _build_kairos)


def _build_kairos(into: Path) -> None:
    from hatchling.builders.wheel import WheelBuilder

    from release.manual import write_manuals

    python, tree = runtime(native_architecture()) / "root/kairos/bin/python", into / "root/kairos"
    say("building Kairos and its plugins")
    with tempfile.TemporaryDirectory() as wheels:
        for project in projects():
            (path,) = WheelBuilder(str(project)).build(directory=wheels, versions=["standard"])
            with zipfile.ZipFile(path) as wheel:
                wheel.extractall(tree / SITE)
    _write_commands(tree)
    write_manuals(tree / "share")
    shutil.copy(FILES / "install.sh", tree / "share")
    (tree / "lib" / PYTHON).mkdir()
    shutil.copy(FILES / "sitecustomize.py", tree / "lib" / PYTHON)
    compile_bytecode(python, tree)
    tarball.pack(tree.parent, into / "kairos.tar.gz", is_continued=True)


def _write_commands(tree: Path) -> None:
    """Write bin/NAME for each console script."""
    (tree / "libexec/commands").mkdir(parents=True)
    for found in distributions(path=[str(tree / SITE)]):
        for script in found.entry_points.select(group="console_scripts"):
            code = f"import sys\nimport {script.module}\n\nsys.exit({script.module}.{script.attr}())\n"
            (tree / "libexec/commands" / script.name).write_text(code)
            write_launcher(tree / "bin" / script.name, f'-I "$kairos_tree/libexec/commands/{script.name}"')


def _join(base: Path, own: Path, build: str, target: Path) -> None:
    """Write the release archive, and LICENSES.txt beside it. The cached, compressed parts are reused."""
    licenses = target.with_name("LICENSES.txt")
    licenses.write_text(f"Kairos {__version__}\n\n{(ROOT / 'LICENSE').read_text()}{(base / licenses.name).read_text()}")
    with tempfile.TemporaryDirectory() as work:
        tree, last = Path(work, "root/kairos"), Path(work, "last.tar.gz")
        (tree / "share").mkdir(parents=True)
        shutil.copy(licenses, tree / "share")
        (tree / "BUILD").write_text(f"{build}\n")
        tarball.pack(tree.parent, last)
        target.write_bytes(b"".join(map(Path.read_bytes, (base / "runtime.tar.gz", own / "kairos.tar.gz", last))))
    if (size := target.stat().st_size) > MAX_SIZE:
        raise BuildError(f"{target.name} has {size} bytes; the limit is {MAX_SIZE}. Check the new dependencies.")
