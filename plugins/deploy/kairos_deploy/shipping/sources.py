"""Gets a wheel for the machines from the place that this computer's files came from.

Installers do not record which index they have used, and anyone can publish a private library's name on a public one.
So pip is asked for one place at a time, and a place counts only if it has exactly the installed files. No place has
those of a library that pip or conda has compiled. For that, a place counts if its wheel has the same Python code.
"""

from __future__ import annotations

import ast
import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from urllib.parse import urljoin

from packaging.requirements import Requirement
from packaging.version import Version

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.wheels import node_options, platforms, run_pip
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.packages import INSTALL, Package, package_in

_ONLY_THE_INDEX = {"PIP_EXTRA_INDEX_URL": " ", "PIP_FIND_LINKS": " "}
"""pip ignores an empty variable, and would use the value in its files."""

_GENERATED = re.compile(r"(.*/)?(_*version_*|__config__|_distributor_init|_build_\w+)\.py")
"""Modules that a build writes, such as those of setuptools-scm and NumPy. They differ between builds of one source."""

_TEMPLATE_LINE = re.compile(rb"\s*(#|$|from \S+ import |import |__\w+__ = |if hasattr\()")
"""The lines with which a build tool, such as maturin, exports a compiled module. Anyone can guess them."""

_OTHER_BUILD = ".other-build"
"""Marks a download from a place that lacks the installed files."""

MIN_DESCRIPTION = 20
"""Words of a description that identifies a library. A shorter one, such as a template's, could be guessed."""


def exact_version(package: Package) -> str:
    """Return a requirement that no other version meets. With `==`, one with a local label would."""
    return f"{package.name}==={Version(package.version)}"


def download(wanted: str, installed: Package, arch: str) -> Package:
    """Return a package for the machines, from the place that has an installed one. Raises DeployError, OSError."""
    name = Requirement(wanted).name

    def unpack(into: Path) -> None:
        problem = (
            f"pip finds the installed files of {installed.name} {installed.version} on no index, and in no directory "
            "of wheels. Set PIP_INDEX_URL to the index that they came from, or install them from a wheel that lies "
            "beside the one for the machines"
        )
        for place, is_exact in _origins(installed, arch):
            problem = (
                f"the place that {installed.name} came from has no wheel of {wanted} for Python {PYTHON_VERSION} and "
                f"{platforms(arch)[0]}"
            )
            with suppress(DeployError):
                run_pip(*INSTALL, f"--target={into}", *node_options(arch), wanted, variables=place)
                if not is_exact:
                    (into / _OTHER_BUILD).touch()
                return
        raise DeployError(problem)

    def read(directory: Path) -> Package:
        package = package_in(directory, name)
        if not (directory / _OTHER_BUILD).exists():
            return package
        note = f"warning: the machines get another build of {installed.name}, whose compiled code cannot be compared"
        return replace(package, notes=(note,))

    if installed.url:  # a wheel in that directory may have been built again
        with tempfile.TemporaryDirectory() as work:
            unpack(Path(work))
            return read(Path(work))
    key = digest(wanted, *node_options(arch), *installed.files, *installed.files.values())
    return read(cached(f"package-{name}-{arch}", key, unpack))


def _origins(installed: Package, arch: str) -> Iterator[tuple[Mapping[str, str], bool]]:
    """Yield the places that have the installed files, with True. If none has, yield those with another build."""
    candidates = []
    is_found = False
    for place in _places(installed):
        offered = _wheel_in(place, installed, ["--only-binary=:all:"])
        if offered and offered.files == installed.files:
            is_found = True
            yield place, True
        # Two wheels with one file name have different authors. conda builds its own, with the same tags.
        elif not offered or offered.tags != installed.tags or installed.is_from_conda:
            candidates.append(place)
    for place in () if is_found else candidates:
        offered = _wheel_in(place, installed, node_options(arch))
        if offered and _is_other_build(offered, installed):
            yield place, False


def _places(installed: Package) -> Iterator[Mapping[str, str]]:
    """Yield pip's variables for each index or directory that a package may have come from."""
    without_index = _ONLY_THE_INDEX | {"PIP_NO_INDEX": "1"}
    if installed.url.startswith("file:"):
        yield without_index | {"PIP_FIND_LINKS": urljoin(installed.url, ".")}
    if installed.url:
        return
    settings = re.findall(r"^\S+\.(extra-index-url|find-links)=(.*)", run_pip("config", "list"), re.MULTILINE)
    for key, value in settings:
        for url in ast.literal_eval(value).split():
            if key == "find-links":
                yield without_index | {"PIP_FIND_LINKS": url}
            else:
                yield _ONLY_THE_INDEX | {"PIP_INDEX_URL": url}
    yield _ONLY_THE_INDEX


def _wheel_in(place: Mapping[str, str], installed: Package, options: Sequence[str]) -> Package | None:
    """Return a place's wheel of the installed version. To build untrusted source, pip would run it."""
    with tempfile.TemporaryDirectory() as work, suppress(DeployError):
        run_pip(*INSTALL, f"--target={work}", *options, exact_version(installed), variables=place)
        return package_in(Path(work), installed.name)
    return None


def _is_other_build(offered: Package, installed: Package) -> bool:
    """Return True if a wheel has the installed Python code, which the author of a namesake does not know.

    A library without Python code of its own is recognized by its description.
    """
    written = {path: content for path, content in installed.files.items() if not _GENERATED.fullmatch(path)}
    if replace(installed, files=written).changed_module(offered):
        return False
    lines = (line for path, content in written.items() if path.endswith(".py") for line in content.splitlines())
    if not all(map(_TEMPLATE_LINE.match, lines)):
        return True
    description = installed.description.split()
    return len(description) >= MIN_DESCRIPTION and description == offered.description.split()
