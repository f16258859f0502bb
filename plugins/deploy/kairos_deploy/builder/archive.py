"""Builds the self-contained archive: the cached runtime, followed by this installation's Kairos and own plugins."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib.metadata import Distribution
from importlib.util import find_spec
from pathlib import Path

from kairos_app.cli.about.manual import manuals
from kairos_app.install.tarball import Tree, pack
from kairos_app.install.third_party import installed_packages
from kairos_core.registry.builtin_names import is_own
from kairos_core.version import __version__, commit
from kairos_deploy.archives import archive_name, sha256_of
from kairos_deploy.builder.bytecode import CAN_COMPILE, with_bytecode
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.runtime import FILES, PYTHON, SITE, launcher, runtime, runtime_key
from kairos_deploy.builder.wheels import constraints, pinned
from kairos_deploy.processes import DeployError

MAX_SIZE = 64_000_000

_NOT_UNPACKED = ("pip", "py-rattler")
"""The archive has pip as a wheel, and downloads py-rattler if it must build another archive."""


def build_archive(arch: str) -> Path:
    """Return the archive in the cache, with SHA256SUMS and LICENSES.txt beside it. Raises KairosError, OSError.

    It is built only if one of its inputs has changed.
    """
    found = _distributions()
    wanted = pinned((requirement for each in found for requirement in each.requires or ()), arch)
    requirements = sorted(
        pin for name, pin in wanted.items() if not name.startswith("kairos-") and name not in _NOT_UNPACKED
    )
    own = dict(sorted(_kairos_files(found)))
    build = f"{__version__}-{digest(runtime_key(arch, requirements), *own, *own.values())}"
    name = archive_name(arch)

    def write(into: Path) -> None:
        _join(build, runtime(arch, requirements), {**own}, into / name)

    return cached(f"archive-{arch}", build if CAN_COMPILE else f"{build}-uncompiled", write) / name


def _distributions() -> list[Distribution]:
    """Return the core and the plugins of its release that are installed here."""
    ours = (each for each in installed_packages() if each.version == __version__ and is_own(each.name))
    return list({each.name: each for each in ours}.values())


def _kairos_files(found: Sequence[Distribution]) -> Iterator[tuple[str, bytes]]:
    for each in found:
        name = each.name.replace("-", "_")
        for package in ("kairos_core", "kairos_sdk", "kairos_app") if name == "kairos_core" else (name,):
            yield from _package_files(package)
        for file in ("METADATA", "entry_points.txt", "licenses/LICENSE"):
            yield f"{SITE}/{name}-{each.version}.dist-info/{file}", (each.read_text(file) or "").encode()
        for script in each.entry_points.select(group="console_scripts"):
            code = f"import sys\nimport {script.module}\n\nsys.exit({script.module}.{script.attr}())\n"
            yield f"libexec/commands/{script.name}", code.encode()
            yield f"bin/{script.name}", launcher(f'-I "$kairos_tree/libexec/commands/{script.name}"')
    if built_from := commit():
        yield f"{SITE}/kairos_core/commit.txt", f"{built_from}\n".encode()
    yield f"{SITE}/kairos_core/constraints.txt", constraints().encode()
    yield "share/install.sh", _content(FILES / "install.sh")
    yield f"lib/{PYTHON}/sitecustomize.py", _content(FILES / "sitecustomize.py")


def _package_files(package: str) -> Iterator[tuple[str, bytes]]:
    """Yield the files of a package from where Python imports it. An editable installation has no list of them."""
    spec = find_spec(package)
    if spec is None or spec.origin is None:
        raise DeployError(f"the package {package} is missing from this installation. Install Kairos again.")
    directory = Path(spec.origin).parent
    for file in directory.rglob("*"):
        name = file.relative_to(directory.parent).as_posix()
        if file.is_file() and "__pycache__" not in name:
            yield f"{SITE}/{name}", _content(file)


def _content(file: Path) -> bytes:
    """Read a file, and undo the line endings that Git gives to text on Windows."""
    content = file.read_bytes()
    return content if b"\0" in content else content.replace(b"\r\n", b"\n")


def _join(build: str, base: Path, own: Tree, target: Path) -> None:
    terms = own[f"{SITE}/kairos_core-{__version__}.dist-info/licenses/LICENSE"]
    assert isinstance(terms, bytes)
    licenses = f"Kairos {__version__}\n\n".encode() + terms + (base / "LICENSES.txt").read_bytes()
    own = own | {f"share/{name}": text.encode() for name, text in manuals().items()} | {"share/LICENSES.txt": licenses}
    head = pack({"BUILD": f"{build}\n".encode()}, is_continued=True)  # first, so that reading it unpacks nothing else
    size = target.write_bytes(head + (base / "runtime.tar.gz").read_bytes() + pack(with_bytecode(own)))
    if size > MAX_SIZE:
        raise DeployError(f"{target.name} has {size} bytes; the limit is {MAX_SIZE}. Check the new dependencies.")
    target.with_name("LICENSES.txt").write_bytes(licenses)
    target.with_name("SHA256SUMS").write_bytes(f"{sha256_of(target)}  {target.name}\n".encode())
