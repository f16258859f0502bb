"""Builds the runtime of the archive: Debian's Python, its C libraries, and the Python packages that Kairos needs."""

from __future__ import annotations

import os
import platform
import shutil
import tempfile
import tomllib
from importlib.metadata import distributions
from pathlib import Path

from release import debian, tarball
from release.cache import FILES, ROOT, BuildError, cached, digest, run, say
from release.debian import PYTHON

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
"""The kernel's name for each of Debian's architectures."""

SITE = "lib/python3/dist-packages"

_UNUSED_MODULES = (
    *("EXTERNALLY-MANAGED", "sitecustomize.py", "test", "pydoc_data", "curses", "turtle.py", "config-3*"),
    *("_curses*", "readline.*", "_dbm.*", "nis.*", "_crypt.*", "_test*", "_xx*", "xx*", "_ctypes_test.*"),
)
_UNUSED_LIBRARIES = (
    "*.py",
    "libnss_*",
    "libnsl.*",
    "libthread_db.*",
    "libc_malloc_debug.*",
    "libmvec.*",
    "libexpatw.*",
)
_GLIBC_MINORS = range(17, 37)  # from manylinux2014 to Debian 12


def projects() -> list[Path]:
    """Return the directories of the distributions in the archive: the core and every plugin."""
    return [ROOT, *sorted(file.parent for file in ROOT.glob("plugins/*/pyproject.toml"))]


def native_architecture() -> str:
    for architecture, machine in MACHINES.items():
        if (platform.system(), platform.machine()) == ("Linux", machine):
            return architecture
    raise BuildError(f"releases are built on Linux for amd64 or arm64; this is {platform.platform()}.")


def runtime(architecture: str) -> Path:
    """Return a directory with the tree `root/kairos`, its packed form `runtime.tar.gz`, and `LICENSES.txt`."""
    debs = debian.packages(architecture, debian.RUNTIME)
    code = (Path(__file__), Path(tarball.__file__), FILES / "launcher.sh")
    pins = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    key = digest(*(deb.name for deb in debs), *_requirements(), *pins, *code)
    return cached(f"runtime-{architecture}", key, lambda into: _build(architecture, debs, into))


def write_launcher(path: Path, arguments: str) -> None:
    """Write a shell script that runs the bundled Python with these arguments, followed by the script's arguments."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text((FILES / "launcher.sh").read_text().replace("@PYTHON@", PYTHON).replace("@ARGUMENTS@", arguments))
    path.chmod(0o755)


def compile_bytecode(python: Path, tree: Path) -> None:
    """Compile all modules. The bytecode is the same on every architecture, and is valid whatever the files' times."""
    options = ("-q", "-f", "--invalidation-mode", "unchecked-hash", "-s", tree)
    run(python, "-I", "-B", "-m", "compileall", *options, tree / "lib")


def _requirements() -> list[str]:
    declared = (tomllib.loads((project / "pyproject.toml").read_text())["project"] for project in projects())
    return sorted({each for project in declared for each in project["dependencies"] if not each.startswith("kairos-")})


def _build(architecture: str, debs: list[Path], into: Path) -> None:
    tree = into / "root/kairos"
    is_native = architecture == native_architecture()
    python = (tree if is_native else runtime(native_architecture()) / "root/kairos") / "bin/python"
    say(f"building the runtime for {architecture}")
    with tempfile.TemporaryDirectory() as unpacked:
        debian.unpack(debs, Path(unpacked))
        _copy_python(Path(unpacked), tree, MACHINES[architecture])
        _install_requirements(python, tree, MACHINES[architecture])
        (into / "LICENSES.txt").write_text(_licenses(Path(unpacked), debs, tree))
    compile_bytecode(python, tree)
    tarball.pack(tree.parent, into / "runtime.tar.gz", is_continued=True)


def _copy_python(root: Path, tree: Path, machine: str) -> None:
    shutil.copytree(root / "usr/lib" / PYTHON, tree / "lib" / PYTHON, ignore=shutil.ignore_patterns(*_UNUSED_MODULES))
    for library in root.glob(f"**/lib/{machine}-linux-gnu/*.so.*"):
        if not any(map(library.match, _UNUSED_LIBRARIES)):
            shutil.copy(library, tree / "lib", follow_symlinks=False)
    (tree / "libexec").mkdir()
    shutil.copy(root / "usr/bin" / PYTHON, tree / "libexec")
    # The kernel names a process after the path that was executed, which is the dynamic loader's.
    (tree / "libexec/kairos").symlink_to(f"../lib/{next(tree.glob('lib/ld-linux-*')).name}")
    shutil.copy(next(root.glob("usr/share/python-wheels/pip-*.whl")), tree / "lib/pip.whl")
    write_launcher(tree / "bin/python", "-s")


def _install_requirements(python: Path, tree: Path, machine: str) -> None:
    platforms = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in _GLIBC_MINORS)]
    environment = {**os.environ, "PIP_CONSTRAINT": os.devnull}  # the machine's own constraints might conflict
    if certificates := os.environ.get("SSL_CERT_FILE"):
        environment.setdefault("PIP_CERT", certificates)
    run(
        *(python, "-I", "-B", tree / "lib/pip.whl/pip", "install", "--disable-pip-version-check", "--no-compile"),
        *("--target", tree / SITE, "--only-binary", ":all:", *(f"--platform={each}_{machine}" for each in platforms)),
        *("--constraint", ROOT / "constraints.txt", *_requirements()),
        env=environment,
    )
    shutil.rmtree(tree / SITE / "bin", ignore_errors=True)


def _licenses(root: Path, debs: list[Path], tree: Path) -> str:
    """Return the license texts of all third-party parts, and the versions of Debian's source packages."""
    fields = "--showformat=${Package} ${Version}, from the source package ${source:Package} ${source:Version}\n"
    listing = "".join(run("dpkg-deb", "--show", fields, deb) for deb in debs)
    texts = {"Debian packages": f"These are unmodified. To get their sources: apt-get source NAME=VERSION\n\n{listing}"}
    for file in sorted((*root.glob("usr/share/doc/*/copyright"), *root.glob("usr/share/common-licenses/*"))):
        if file.exists() and not (file.is_symlink() or file.parent.is_symlink()):
            texts[str(file.relative_to(root))] = file.read_text(errors="replace")
    for found in sorted(distributions(path=[str(tree / SITE)]), key=lambda each: each.name):
        files = [each for each in found.files or () if each.match("*.dist-info/licenses/*") or "LICEN" in each.name]
        declared = found.metadata.get("License-Expression") or found.metadata.get("License") or ""
        texts[f"{found.name} {found.version}"] = "\n".join([declared, *(each.read_text() for each in files)])
    return "".join(f"\n{'=' * 79}\n{title}\n{'=' * 79}\n\n{text}\n" for title, text in texts.items())
