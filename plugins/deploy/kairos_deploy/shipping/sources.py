"""Gets a wheel for the machines from the place that this computer's files came from.

Installers do not record which index they have used, and anyone can publish a private library's name on a public one.
So pip is asked for one place at a time, and a place counts only if it has exactly the installed files.
"""

from __future__ import annotations

import ast
import re
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import suppress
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
        for place in _places(installed):
            with suppress(DeployError):
                if _has_files(place, installed):
                    problem = (
                        f"the place that {installed.name} came from has no wheel of {wanted} for Python "
                        f"{PYTHON_VERSION} and {platforms(arch)[0]}"
                    )
                    run_pip(*INSTALL, f"--target={into}", *node_options(arch), wanted, variables=place)
                    return
        raise DeployError(problem)

    if installed.url:  # a wheel in that directory may have been built again
        with tempfile.TemporaryDirectory() as work:
            unpack(Path(work))
            return package_in(Path(work), name)
    key = digest(wanted, *node_options(arch), *installed.files, *installed.files.values())
    return package_in(cached(f"package-{name}-{arch}", key, unpack), name)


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


def _has_files(place: Mapping[str, str], installed: Package) -> bool:
    """Only wheels are compared: to build untrusted source, pip would run it. Raises DeployError."""
    with tempfile.TemporaryDirectory() as work:
        run_pip(*INSTALL, f"--target={work}", "--only-binary=:all:", exact_version(installed), variables=place)
        return package_in(Path(work), installed.name).files == installed.files
