"""Says what to do if an upgrade of Kairos meets a Kubernetes that its engine no longer supports. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from kairos_core.interfaces.upgrade import Upgrader

UPGRADE_FIRST = (
    "First upgrade Kubernetes, one minor version at a time, with the Kairos that the machines have now: "
    "kairos upgrade kubernetes VERSION"
)

_SHOWN = 5


def refusal_of_members(upgrader: Upgrader, versions: Iterable[tuple[str, str]]) -> str:
    """Return why these machines must not get this Kairos, or "". `versions` has each one's name and Kubernetes."""
    problems = [f"{name}: {problem}" for name, version in versions if (problem := upgrader.version_problem(version))]
    if not problems:
        return ""
    more = f"; and {len(problems) - _SHOWN} more" if len(problems) > _SHOWN else ""
    return (
        f"nothing was changed, because the cluster's Kubernetes is too old ({'; '.join(problems[:_SHOWN])}{more}). "
        f"{UPGRADE_FIRST}. Start a machine that is offline, so that it follows, or give it up: kairos node remove NAME"
    )
