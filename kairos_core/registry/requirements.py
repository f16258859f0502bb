"""Reads the requirements that a plugin's distribution declares."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.metadata import Distribution

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from kairos_core.version import __version__

__all__ = ["is_too_old"]


def requirements_of(distribution: Distribution) -> Iterator[Requirement]:
    """Yield the valid requirements that apply to this machine, without those of extras."""
    for text in distribution.requires or ():
        try:
            requirement = Requirement(text)
        except InvalidRequirement:
            continue
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            yield requirement


def is_too_old(version: str, requirement: Requirement) -> bool:
    """Return True if a version is below a requirement's lower bound. A pre-release counts as its release."""
    release = Version(Version(version).base_version)
    unmet = (each for each in requirement.specifier if not each.contains(str(release)))
    bounds = (each.version.removesuffix(".*") for each in unmet if each.operator in (">=", ">", "==", "~="))
    return any(release <= Version(bound) for bound in bounds)


def why_incompatible(plugin: Distribution) -> str:
    """Say that a plugin needs a newer Kairos, or return "".

    Upper bounds do not count: plugins for 0.1 declare `kairos-core<0.2`, but still work.
    """
    for requirement in requirements_of(plugin):
        if canonicalize_name(requirement.name) == "kairos-core" and is_too_old(__version__, requirement):
            return f"it needs a newer Kairos (kairos-core{requirement.specifier}), and this is {__version__}"
    return ""
