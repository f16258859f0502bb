"""Reads the files of a distribution on this computer. Source: the PyPA's "Recording installed projects"."""

from __future__ import annotations

import csv
import io
import json
import re
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from email import message_from_string
from functools import partial
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from packaging.requirements import Requirement
from packaging.tags import Tag, compatible_tags, cpython_tags, parse_tag
from packaging.utils import canonicalize_name

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.cache import cached, shelf
from kairos_deploy.builder.wheels import platforms, run_pip
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.source_files import fingerprint, module_files, without_private_files

INSTALL = ("install", "--quiet", "--no-deps", "--no-compile", "--no-user")
"""With --target, pip unpacks one distribution into an empty directory."""

_LOCAL = re.compile(
    r"(/|\.\.|\w:).*|(.*/)?__pycache__/.*|[^/]+\.dist-info/(RECORD.*|INSTALLER|REQUESTED|\w+_url\.json|uv_\w+\.json)"
)
"""Files outside site-packages, and those about this computer's installation. direct_url.json can have a password."""

_COMPILED = (".so", ".pyd", ".dylib")


@dataclass(frozen=True, slots=True)
class Package:
    """A distribution, with its normalized name, and its files by their paths in site-packages."""

    name: str
    version: str
    requires: Sequence[str]
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    python: str = ""  # the versions that it supports
    tags: frozenset[Tag] = frozenset()
    url: str = field(default="", repr=False)  # empty if it is from an index
    description: str = field(default="", repr=False)  # usually its README
    is_from_conda: bool = False
    notes: Sequence[str] = ()  # what Kairos could not make sure of

    def fits(self, arch: str) -> bool:
        """Return False if it is compiled for another system than the nodes'."""
        version = tuple(map(int, PYTHON_VERSION.split(".")))
        python = f"cp{PYTHON_VERSION.replace('.', '')}"
        usable = (*cpython_tags(version, [python], platforms(arch)), *compatible_tags(version, python, platforms(arch)))
        return not self.tags or not self.tags.isdisjoint(usable)

    def changed_module(self, other: Package) -> str:
        """Return the path of a Python file that another build lacks or has with other code, or ""."""
        modules = (path for path in sorted(self.files) if path.endswith(".py"))
        changed = (path for path in modules if self.files[path].splitlines() != other.files.get(path, b"").splitlines())
        return next(changed, "")


def installed_package(name: str) -> Package | None:
    """Return a distribution that is installed here. If it is editable, return the files of its wheel.

    Raises DeployError, OSError, ValueError.
    """
    installed = next(iter(distributions(name=name)), None)
    if installed is None:
        return None
    if _origin(installed).get("dir_info", {}).get("editable"):
        return _editable_package(installed)
    modules = (installed.read_text("top_level.txt") or "").split()
    if modules and not installed.read_text("RECORD"):  # as from Debian
        try:
            return _from_sources(installed, module_files(modules))
        except DeployError as error:
            raise DeployError(f"{name} has no list of its files, and {error}. Install it with pip or uv") from None
    package = _read(installed)
    _refuse_added_modules(package, Path(str(installed.locate_file(""))))
    return package


def package_in(directory: Path, name: str) -> Package:
    """Return what pip has installed into a directory. Raises DeployError, OSError, ValueError."""
    for installed in distributions(name=name, path=[str(directory)]):
        return _read(installed)
    raise DeployError(f"the project of {name} now has another name. Install it again")


def _editable_package(installed: Distribution) -> Package:
    """Build a project's wheel. If that fails, as without an index, take the last one or the modules themselves."""
    name = canonicalize_name(installed.name)
    url = _origin(installed)["url"]
    project = Path(url2pathname(urlsplit(url).path))
    with tempfile.TemporaryDirectory() as work:
        try:
            site = _build(url, Path(work))
        except DeployError as error:
            failure = str(error).rstrip(".")
        else:
            with suppress(OSError):  # the copy is only a reserve
                cached(f"editable-{name}", fingerprint(project), partial(_copy, site))
            return package_in(site, name)
    earlier = shelf(f"editable-{name}")
    kept = earlier / fingerprint(project)
    if kept.exists():
        return package_in(kept, name)
    modules = {name.replace("-", "_"), *(installed.read_text("top_level.txt") or "").split()}
    modules.update(point.module.partition(".")[0] for point in installed.entry_points)
    modules.update(each.parent.name for each in earlier.glob("[!.]*/*/__init__.py"))
    modules.update(each.stem for each in earlier.glob("[!.]*/*.py"))
    try:
        found = module_files(modules)
        files = without_private_files(found, project)
        if not files or any(path.endswith(_COMPILED) for path in found):
            raise DeployError("its Python files are not enough")
    except DeployError as error:
        raise DeployError(f"{name} is editable, {error}, and its wheel cannot be built: {failure}") from None
    taken = ", ".join(sorted({path.partition("/")[0] for path in files}))
    note = f"warning: the machines get only {taken} of {name}, because its wheel cannot be built: {failure}"
    return replace(_from_sources(installed, files), notes=(note,))


def _build(url: str, work: Path) -> Path:
    """Return a directory with the files of a project's wheel. Raises DeployError."""
    # setuptools would build in the project, and also pack the deleted files of earlier builds.
    (work / "setup.cfg").write_text(f"[build]\nbuild_base = {work}/build\n", encoding="utf-8")
    variables = {"DIST_EXTRA_CONFIG": f"{work}/setup.cfg"}
    build = (*INSTALL, f"--target={work}/site", url)
    try:  # needs no network
        run_pip(*build, "--no-build-isolation", "--check-build-dependencies", variables=variables)
    except DeployError:
        run_pip(*build, variables=variables)
    return work / "site"


def _copy(site: Path, into: Path) -> None:
    shutil.copytree(site, into, dirs_exist_ok=True)


def _origin(installed: Distribution) -> dict[str, Any]:
    """Return the URL or directory from which a distribution was installed (PEP 610), or nothing for an index."""
    if _is_from_conda(installed):  # it records a directory of its build machine
        return {}
    return dict(json.loads(installed.read_text("direct_url.json") or "{}"))


def _is_from_conda(installed: Distribution) -> bool:
    return (installed.read_text("INSTALLER") or "").strip() == "conda"


def _read(installed: Distribution) -> Package:
    listed = (file for file in installed.files or () if not _LOCAL.fullmatch(str(file)))
    return _package(installed, {str(file): file.read_binary() for file in listed if Path(file.locate()).is_file()})


def _from_sources(installed: Distribution, sources: Mapping[str, Path]) -> Package:
    info = f"{canonicalize_name(installed.name).replace('-', '_')}-{installed.version}.dist-info"
    files = {path: file.read_bytes() for path, file in sources.items()}
    files[f"{info}/METADATA"] = (installed.read_text("METADATA") or installed.read_text("PKG-INFO") or "").encode()
    files[f"{info}/entry_points.txt"] = (installed.read_text("entry_points.txt") or "").encode()
    package = _package(installed, files)
    if not package.tags and any(path.endswith(_COMPILED) for path in files):  # an .egg-info has no tags
        return replace(package, tags=frozenset({Tag("py3", "none", "unknown")}))
    return package


def _package(installed: Distribution, files: Mapping[str, bytes]) -> Package:
    info = next((path for path in files if re.fullmatch(r"[^/]+\.dist-info/METADATA", path)), None)
    if info is None:
        raise DeployError(f"{installed.name} has no list of its installed files. Install it again, with pip or uv")
    record = f"{info.removesuffix('METADATA')}RECORD"
    rows = io.StringIO()
    csv.writer(rows).writerows((path, "", "") for path in sorted((*files, record)))
    tags = message_from_string(installed.read_text("WHEEL") or "").get_all("Tag", ())
    return Package(
        canonicalize_name(installed.name),
        installed.version,
        [str(Requirement(line)) for line in installed.requires or ()],  # an invalid one must not go unnoticed
        {**files, record: rows.getvalue().encode()},
        python=str(installed.metadata.json.get("requires_python", "")),
        tags=frozenset(tag for line in tags for tag in parse_tag(line)),
        url=_origin(installed).get("url", ""),
        description=str(installed.metadata.json.get("description", "")),
        is_from_conda=_is_from_conda(installed),
    )


def _refuse_added_modules(package: Package, site: Path) -> None:
    """Raise DeployError if a package's directories have a Python file that no distribution has installed."""
    directories = [(site / path).parent for path in package.files if path.endswith("/__init__.py")]
    found = {file.relative_to(site).as_posix() for each in directories for file in each.rglob("*.py")}
    added = found - package.files.keys()
    if added:  # several distributions can share a package
        added -= {str(file) for each in distributions(path=[str(site)]) for file in each.files or ()}
    if added:
        raise DeployError(f"{site / min(added)} was added to {package.name} by hand. Add it to the project instead")
