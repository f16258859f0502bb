"""Builds the runtime of the archive: conda-forge's Python, its C libraries, and the Python packages of Kairos."""

from __future__ import annotations

import asyncio
import inspect
import posixpath
import re
import tempfile
import zipfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path, PurePosixPath

from kairos_app.install.tarball import ELF, Tree, pack
from kairos_deploy.builder.bytecode import CAN_COMPILE, PYTHON_VERSION, with_bytecode
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.conda import Package, pinned_packages, provide_rattler, read_package, stripped
from kairos_deploy.builder.wheels import constraints, download_wheels, metadata

PYTHON = f"python{PYTHON_VERSION}"
SITE = "lib/python3/dist-packages"
FILES = Path(__file__).with_name("files")

_UNUSED_MODULES = (
    "__pycache__|site-packages|config-3|test/|pydoc_data|ensurepip|distutils|lib2to3|idlelib|turtle|_?tkinter|_?curses|"
    r"readline|nis\.|_crypt|_test|_?xx|_ctypes_test|_sysconfigdata.*(conda|orig)"
)
_GLIBC_PARTS = "c|m|mvec|dl|rt|anl|nsl|util|pthread|resolv|nss_files|nss_dns|nss_compat"

CONTENTS = {
    "python": rf"bin/{PYTHON}|lib/{PYTHON}/(?!(.*/)?({_UNUSED_MODULES})).*",
    "sysroot": rf"[^/]+/sysroot/lib64/(ld-linux-[^/]+|lib({_GLIBC_PARTS})\.so\.\d)",
    "libgcc": r"lib/libgcc_s\.so\.1",
    "libstdcxx": r"lib/libstdc\+\+\.so\.6",  # manylinux wheels may rely on it
    "openssl": r"lib/lib(ssl|crypto)\.so\.3",
    "bzip2": r"lib/libbz2\.so\.1\.0",
    "zstd": r"lib/libzstd\.so\.1",
    "libmpdec": r"lib/libmpdec\.so\.\d+",
    **dict.fromkeys(("libsqlite", "libffi", "libexpat", "libuuid", "libzlib", "liblzma"), r"lib/lib\w+\.so\.\d+"),
}
"""A pattern for the files that the archive takes from each package of conda-forge."""

_SOURCES = "The directory info/recipe in each package names its sources. Debugging information was removed."


def runtime_key(arch: str, requirements: Sequence[str]) -> str:
    """Return a hash of everything that determines the runtime."""
    code = sorted((*Path(__file__).parent.glob("*.py"), FILES / "launcher.sh", FILES / "conda-packages.txt"))
    code.append(Path(inspect.getfile(pack)))
    return digest(arch, constraints(), *requirements, *(file.read_text(encoding="utf-8") for file in code))


def runtime(arch: str, requirements: Sequence[str]) -> Path:
    """Return a directory in the cache with `runtime.tar.gz` and `LICENSES.txt`. Raises KairosError."""
    key = digest(runtime_key(arch, requirements), str(CAN_COMPILE))
    return cached(f"runtime-{arch}", key, lambda into: _build(arch, requirements, into))


def launcher(arguments: str) -> bytes:
    """Return a shell script that runs the bundled Python with these arguments, followed by the script's arguments."""
    script = (FILES / "launcher.sh").read_text(encoding="ascii")
    return script.replace("@PYTHON@", PYTHON).replace("@ARGUMENTS@", arguments).encode()


def _build(arch: str, requirements: Sequence[str], into: Path) -> None:
    provide_rattler()
    packages = pinned_packages(arch)
    with ThreadPoolExecutor(len(packages)) as pool:
        downloads = dict(zip(packages, pool.map(Package.download, packages), strict=True))
    tree, licenses = asyncio.run(_python(downloads))
    with tempfile.TemporaryDirectory() as work:
        for wheel in download_wheels([*requirements, "pip"], arch, Path(work)):
            tree |= _installed(wheel)
            licenses |= _wheel_license(wheel)
    texts = (f"\n{'=' * 79}\n{title}\n{'=' * 79}\n\n{text}\n" for title, text in licenses.items())
    (into / "LICENSES.txt").write_bytes("".join(texts).encode())
    (into / "runtime.tar.gz").write_bytes(pack(with_bytecode(tree), is_continued=True))


async def _python(downloads: dict[Package, Path]) -> tuple[Tree, dict[str, str]]:
    """Return Python with its C libraries, and their licenses by title."""
    tree: Tree = {"bin/python": launcher("-s")}
    licenses = {"Packages of conda-forge": _SOURCES}
    for package, file in downloads.items():
        # OpenSSL then reads /usr/lib/ssl, as launcher.sh expects, and Python /usr/share/zoneinfo.
        prefix = "/usr/lib" if package.name == "openssl" else "/usr"
        files, terms = await read_package(file, re.compile(CONTENTS[package.name]).fullmatch, prefix)
        for name, content in files.items():
            tree[name if package.name == "python" else f"lib/{posixpath.basename(name)}"] = content
        licenses[f"conda-forge/{package.path}"] = terms
    tree[f"libexec/{PYTHON}"] = tree.pop(f"bin/{PYTHON}")
    # The kernel names a process after the path that was executed, which is the dynamic loader's.
    tree["libexec/kairos"] = PurePosixPath("..", next(name for name in tree if name.startswith("lib/ld-linux-")))
    return tree, licenses


def _installed(wheel: Path) -> Tree:
    if wheel.name.startswith("pip-"):  # it runs without being unpacked
        return {"lib/pip.whl": wheel.read_bytes()}
    tree: Tree = {}
    with zipfile.ZipFile(wheel) as files:
        for each in files.infolist():
            if not each.is_dir():
                content = files.read(each)
                tree[f"{SITE}/{each.filename}"] = stripped(content) if content.startswith(ELF) else content
    return tree


def _wheel_license(wheel: Path) -> dict[str, str]:
    found = metadata(wheel)
    declared = found["License-Expression"] or found["License"] or ""
    with zipfile.ZipFile(wheel) as files:
        names = [name for name in files.namelist() if re.search(r"(\.dist-info/licenses/.*[^/]|LICEN[^/]*)$", name)]
        texts = [files.read(name).decode(errors="replace") for name in names]
    return {f"{found['Name']} {found['Version']}": "\n".join([declared, *texts])}
