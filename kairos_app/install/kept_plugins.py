"""Copies third-party plugins and their libraries from one version of Kairos into the next, whose archive lacks them."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterable, Iterator, Mapping
from importlib.metadata import PathDistribution
from pathlib import Path

from kairos_app.install.bundled_plugins import (
    KEPT_PACKAGES,
    OMITTED_PACKAGES,
    PACKAGES,
    distribution_name,
    distributions_in,
)
from kairos_core.errors import ServiceError
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.requirements import walk_requirements
from kairos_sdk.host.trees import delete_tree

_COMPILED_FOR = re.compile(r"\.cpython-3(\d+)-[\w-]+\.so$")
"""The end of an extension module's name, if only one version of Python can load it. Source: PEP 3149."""


def keep_plugins(names: Iterable[str], current: Path, tree: Path) -> None:
    """Replace the kept plugins of a tree. Raises ServiceError if one cannot work there, and OSError."""
    old = distributions_in(current / PACKAGES, current / KEPT_PACKAGES)
    new = distributions_in(tree / PACKAGES, tree / OMITTED_PACKAGES)
    kept = tree / KEPT_PACKAGES
    sources: dict[Path, Path] = {}
    for plugin in sorted(names):
        for info in _with_libraries(plugin, old, new):
            for file in _files(info):
                compiled = _COMPILED_FOR.search(file.name)
                if compiled and not (tree / f"lib/python3.{compiled[1]}").is_dir():
                    raise _cannot_keep(plugin, f"Python 3.{compiled[1]}, but the archive has another version")
                sources[kept / file.relative_to(info.parent)] = file
    if kept.exists():
        delete_tree(kept)
    for target, source in sources.items():
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(source, target)
    for directory in kept.glob("**/"):
        directory.chmod(0o755)  # whatever the agent's umask


def _with_libraries(plugin: str, old: Mapping[str, Path], new: Mapping[str, Path]) -> set[Path]:
    """Return the `.dist-info` of a plugin, and of all that it requires and the new tree lacks."""

    def requires(name: str) -> list[str]:
        return PathDistribution(new.get(name) or old[name]).requires or [] if name in needed else []

    needed = {plugin}
    for name, requirement in walk_requirements(plugin, requires):
        library = requirement.name
        # Plugins outlive their upper bounds on Kairos. The self-test shows whether they still load.
        if is_own(library) or library not in old:
            continue
        needed.add(library)
        if library in new and name not in new:
            version = PathDistribution(new[library]).version
            is_changed = version != PathDistribution(old[library]).version
            if is_changed and not requirement.specifier.contains(version, prereleases=True):
                raise _cannot_keep(plugin, f"{library}{requirement.specifier}, but the archive has {version}")
    return {old[name] for name in needed if name not in new}


def _files(info: Path) -> Iterator[Path]:
    """Yield the files of a distribution, with their bytecode."""
    site = info.parent
    if recorded := PathDistribution(info).files:
        paths = [site / each for each in recorded if not each.is_absolute() and ".." not in each.parts]
    else:  # a plugin that was kept from an archive without RECORD files has one package
        paths = list((site / distribution_name(info.name).replace("-", "_")).rglob("*"))
    for path in (*paths, *info.rglob("*")):
        if path.is_file():
            yield path
        if path.suffix == ".py":
            yield from path.parent.glob(f"__pycache__/{path.stem}.*.pyc")


def _cannot_keep(plugin: str, need: str) -> ServiceError:
    return ServiceError(
        f"the plugin {plugin} needs {need}. Build an archive with a version of the plugin that fits, or drop it: "
        f"kairos upgrade agent ARCHIVE --without-plugin {plugin}"
    )
