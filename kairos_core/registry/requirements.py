"""Reads and follows the requirements that distributions declare."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib.metadata import Distribution

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from kairos_core.version import __version__


def applicable(lines: Iterable[str], markers: Mapping[str, str] | None = None) -> Iterator[Requirement]:
    """Yield the valid requirements that apply, with normalized names. `markers` replaces this machine's values."""
    for line in lines:
        try:
            requirement = Requirement(line)
        except InvalidRequirement:
            continue
        if requirement.marker is None or requirement.marker.evaluate({"extra": "", **(markers or {})}):
            requirement.name = canonicalize_name(requirement.name)
            yield requirement


def walk_requirements(
    root: str, requires: Callable[[str], Iterable[str]], markers: Mapping[str, str] | None = None
) -> Iterator[tuple[str, Requirement]]:
    """Yield each direct and indirect requirement of `root`, breadth first, after the name of what has it.

    `requires` returns a distribution's requirements. It is asked for a name only after that has been yielded.
    """
    steps = [(root, "")]
    for name, extra in steps:
        for requirement in applicable(requires(name), {**(markers or {}), "extra": extra}):
            yield name, requirement
            wanted = [(requirement.name, each) for each in ("", *sorted(requirement.extras))]
            steps += [step for step in wanted if step not in steps]


def is_too_old(version: str, requirement: Requirement) -> bool:
    """Return True if a version is below a requirement's lower bound. A pre-release counts as its release."""
    release = Version(Version(version).base_version)
    unmet = (each for each in requirement.specifier if not each.contains(str(release)))
    bounds = (each.version.removesuffix(".*") for each in unmet if each.operator in (">=", ">", "==", "~="))
    return any(release <= Version(bound) for bound in bounds)


def is_met(requirement: Requirement, version: str) -> bool:
    """Upper bounds on Kairos and its plugins do not count: a plugin usually works with a later release too."""
    if requirement.name.startswith("kairos-"):
        return not is_too_old(version, requirement)
    return requirement.specifier.contains(version, prereleases=True)


def why_incompatible(plugin: Distribution) -> str:
    """Say that a plugin needs a newer Kairos, or return ""."""
    for requirement in applicable(plugin.requires or ()):
        if requirement.name == "kairos-core" and is_too_old(__version__, requirement):
            return f"it needs a newer Kairos (kairos-core{requirement.specifier}), and this is {__version__}"
    return ""
