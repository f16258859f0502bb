"""Finds the files of one distribution for the nodes: the installed ones if they run there, or else a wheel's.

The formats are those of the PyPA's specifications "Binary distribution format" and "Recording installed projects".
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import json
import re
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from email import message_from_string
from functools import cache
from importlib.metadata import Distribution, distributions
from importlib.util import find_spec
from pathlib import Path, PurePosixPath
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.tags import Tag, compatible_tags, cpython_tags, parse_tag
from packaging.utils import InvalidWheelFilename, canonicalize_name, parse_wheel_filename
from packaging.version import Version

from kairos_deploy.builder.bytecode import PYTHON_VERSION
from kairos_deploy.builder.cache import cached, digest
from kairos_deploy.builder.wheels import download, metadata, node_environment, platforms
from kairos_deploy.processes import DeployError

_LOCAL = re.compile(
    r"(.*/)?__pycache__/.*|[^/]+\.dist-info/(RECORD.*|INSTALLER|REQUESTED|direct_url\.json|uv_\w+\.json)"
)
"""Files that describe this computer's installation. direct_url.json can contain a password."""

_COMPILED = (".so", ".pyd", ".dylib")


@dataclass(frozen=True, slots=True)
class Package:
    """A distribution, with its normalized name, and its files by their paths in site-packages."""

    name: str
    version: str
    requires: Sequence[str]
    files: Mapping[str, bytes] = field(default_factory=dict, repr=False)


def find_package(requirement: Requirement, arch: str) -> Package:
    """Return a distribution that meets a requirement, if possible in the installed version.

    Raises DeployError, OSError, ValueError.
    """
    installed = next(iter(distributions(name=requirement.name)), None)
    if installed and requirement.specifier.contains(installed.version, prereleases=True):
        try:
            return package_of(installed, arch)
        except DeployError:
            if _origin(installed):
                raise
            # Another version may still support the nodes' Python and C library.
    if requirement.url:
        raise DeployError(f"it needs {requirement.name} from a URL. Install that on this computer")
    return _downloaded(f"{requirement.name}{requirement.specifier}", arch)


def package_of(installed: Distribution, arch: str) -> Package:
    """Return the same version of an installed distribution for the nodes. Raises DeployError, OSError, ValueError."""
    python = SpecifierSet(str(installed.metadata.json.get("requires_python", "")))
    if node_environment(arch)["python_full_version"] not in python:
        raise DeployError(f"{installed.name} needs Python {python}, and the machines get {PYTHON_VERSION}")
    if files := _installed_files(installed, arch):
        return Package(canonicalize_name(installed.name), installed.version, installed.requires or (), _recorded(files))
    if _origin(installed):  # an index could have unrelated code under this name
        return _from_wheel(_neighbouring_wheel(installed, arch))
    return _downloaded(f"{installed.name}=={installed.version}", arch)


def _origin(installed: Distribution) -> dict[str, Any]:
    """Return the URL or directory from which a distribution was installed (PEP 610), or nothing for an index."""
    if (installed.read_text("INSTALLER") or "").strip() == "conda":  # it records a directory of its build machine
        return {}
    return dict(json.loads(installed.read_text("direct_url.json") or "{}"))


@cache
def _node_tags(arch: str) -> frozenset[Tag]:
    version = tuple(map(int, PYTHON_VERSION.split(".")))
    python = f"cp{PYTHON_VERSION.replace('.', '')}"
    systems = platforms(arch)
    return frozenset((*cpython_tags(version, [python], systems), *compatible_tags(version, python, systems)))


def _installed_files(installed: Distribution, arch: str) -> dict[str, bytes] | None:
    """Return the files of a distribution, or None if they were compiled for another system."""
    tags = message_from_string(installed.read_text("WHEEL") or "").get_all("Tag", ())
    if tags and not any(parse_tag(tag) & _node_tags(arch) for tag in tags):
        return None
    is_editable = _origin(installed).get("dir_info", {}).get("editable")
    if installed.read_text("RECORD") and not is_editable:
        return {str(file): file.read_binary() for file in installed.files or () if _is_shipped(str(file))}
    files = dict(_source_files(installed))
    return None if any(name.endswith(_COMPILED) for name in files) else files


def _source_files(installed: Distribution) -> Iterator[tuple[str, bytes]]:
    """Yield the files of a distribution that has no list of them, from where Python imports them."""
    name = canonicalize_name(installed.name).replace("-", "_")
    modules = {point.module for point in installed.entry_points}
    modules.update((installed.read_text("top_level.txt") or name).split())
    roots = dict(filter(None, map(_outermost_package, modules)))
    if not roots:
        raise DeployError(f"cannot find the modules of {installed.name}. Install it with pip, without --editable")
    for root, site in roots.items():
        for file in (root, *root.rglob("*")):
            path = file.relative_to(site).as_posix()
            if file.is_file() and _is_shipped(path) and "/." not in path:  # such as .env and .git
                yield path, file.read_bytes()
    info = f"{name}-{installed.version}.dist-info"
    yield f"{info}/METADATA", (installed.read_text("METADATA") or installed.read_text("PKG-INFO") or "").encode()
    yield f"{info}/entry_points.txt", (installed.read_text("entry_points.txt") or "").encode()


def _outermost_package(module: str) -> tuple[Path, Path] | None:
    """Return the file or directory that contains a module, below any namespaces, and the directory above them."""
    parts = module.split(".")
    for depth in range(len(parts)):
        spec = find_spec(".".join(parts[: depth + 1]))
        if spec is None:
            break
        if spec.origin:
            root = Path(spec.origin).parent if spec.submodule_search_locations else Path(spec.origin)
            return root, root.parents[depth]
    return None


def _neighbouring_wheel(installed: Distribution, arch: str) -> Path:
    """Return the wheel for the nodes that lies beside the file from which a distribution was installed."""
    url = urlsplit(_origin(installed).get("url", ""))
    wanted = (canonicalize_name(installed.name), Version(installed.version))
    if url.scheme == "file":
        for wheel in sorted(Path(url2pathname(url.path)).parent.glob("*.whl")):
            with suppress(InvalidWheelFilename):
                name, version, _, tags = parse_wheel_filename(wheel.name)
                if (name, version) == wanted and tags & _node_tags(arch):
                    return wheel
    raise DeployError(
        f"{installed.name} is compiled for another system. Install it from a wheel whose directory also has its wheel "
        f"for Python {PYTHON_VERSION} and {platforms(arch)[0]}"
    )


def _downloaded(requirement: str, arch: str) -> Package:
    kind = f"wheel-{canonicalize_name(Requirement(requirement).name)}-{arch}"
    key = digest(requirement, PYTHON_VERSION, *platforms(arch))
    directory = cached(kind, key, lambda into: download([requirement], arch, into))
    (wheel,) = directory.glob("*.whl")
    return _from_wheel(wheel)


def _from_wheel(wheel: Path) -> Package:
    files = {}
    try:
        found = metadata(wheel)
        with zipfile.ZipFile(wheel) as members:
            for member in members.infolist():
                path = re.sub(r"^[^/]+\.data/(purelib|platlib)/", "", member.filename)
                if not member.is_dir() and _is_shipped(path) and not re.match(r"[^/]+\.data/", path):
                    files[path] = members.read(member)
    except (zipfile.BadZipFile, StopIteration):
        raise DeployError(f"{wheel} is damaged. Get it again") from None
    requires = found.get_all("Requires-Dist", ())
    return Package(canonicalize_name(found["Name"]), found["Version"], requires, _recorded(files))


def _is_shipped(name: str) -> bool:
    """Return False for a file outside site-packages, such as a script, and for one about this installation."""
    path = PurePosixPath(name)
    return not (path.is_absolute() or ".." in path.parts or _LOCAL.fullmatch(name))


def _recorded(files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Add the file RECORD, which lists exactly these files."""
    infos = [name for name in files if re.fullmatch(r"[^/]+\.dist-info/METADATA", name)]
    if not infos:
        raise DeployError("the list of its installed files is incomplete. Install it and its libraries again")
    record = f"{infos[0].removesuffix('METADATA')}RECORD"
    text = io.StringIO()
    rows = csv.writer(text, lineterminator="\n")
    for name, content in sorted(files.items()):
        checksum = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        rows.writerow((name, f"sha256={checksum}", len(content)))
    rows.writerow((record, "", ""))
    return {**files, record: text.getvalue().encode()}
