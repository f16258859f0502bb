"""Decides whether the etcd of one release can use the data of another. No I/O.

An engine may change etcd's minor version in any release, so Kubernetes' minor version does not tell. `releases` is an
engine's `Upgrader.etcd_versions`. Pass an empty one for a machine or a cluster that has no etcd.

That table ends with the releases that its engine knows. So what a master's data shows decides whether it can go back:
`observed` is from `Upgrader.observed_etcd_versions`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from kairos_core.version import release_order, version_numbers

__all__ = ["etcd_step_problem", "etcd_version", "is_etcd_downgrade"]

UNREADABLE = "3.999.0"
"""Stands for the version of data that cannot be read. It counts as newer than the etcd of any earlier release."""

_WITH_CHANNELS = re.compile(r"\+(k3s|rke2)")
"""Matches the releases of the distributions in which a minor version, such as v1.36, names its newest release."""

_UPGRADES_FROM: Mapping[tuple[int, ...], str] = {(3, 6): "3.5.26", (3, 7): "3.6.11"}
"""By minor version of etcd: the oldest version that it may replace. From an older 3.5, removed members can come back.
Source: etcd.io, blog/2025/zombie_members_upgrade and upgrades/upgrade_3_7."""


def etcd_version(releases: Mapping[str, str], release: str) -> tuple[int, ...]:
    """Return the oldest etcd that a release may have, such as (3, 5, 26), or () if that is unknown."""
    order = release_order(re.sub(r"-rc\.?\d+", "", release))  # a candidate has the etcd of its release
    earlier = [each for each in releases if release_order(each) <= order]
    return version_numbers(releases[max(earlier, key=release_order)]) if earlier else ()


def is_etcd_downgrade(releases: Mapping[str, str], installed: str, wanted: str) -> bool:
    """Return True if `wanted` has an older minor version of etcd, which refuses the data of `installed`."""
    return () < etcd_version(releases, wanted)[:2] < etcd_version(releases, installed)[:2]


def with_observed(releases: Mapping[str, str], observed: Mapping[str, str]) -> dict[str, str]:
    """Return the table, corrected where a release has had the data of a later minor version. So have all after it."""
    known = dict(releases)
    for release, version in observed.items():
        later = [each for each in (*known, release) if release_order(each) >= release_order(release)]
        known |= {each: version for each in later if etcd_version(known, each)[:2] < version_numbers(version)[:2]}
    return known


def can_open_data(releases: Mapping[str, str], observed: Mapping[str, str], installed: str, wanted: str) -> bool:
    """Return True if the etcd of `wanted` is known to open the data that a master with `installed` has now.

    A newer etcd keeps the previous format until all members have its version, and if it has never started.
    """
    known = with_observed(releases, observed)
    data = version_numbers(observed.get(installed, "")) or etcd_version(known, installed)
    return data[:2] <= etcd_version(known, wanted)[:2]


def etcd_step_problem(releases: Mapping[str, str], installed: str, wanted: str) -> str:
    """Return why the etcd of `wanted` must not replace that of `installed`, and what to do; otherwise ""."""
    old = etcd_version(releases, installed)
    new = etcd_version(releases, wanted)[:2]
    name = ".".join(map(str, new))
    if is_etcd_downgrade(releases, installed, wanted):
        return f"it has {installed}, whose data the etcd {name} of {wanted} cannot open"
    needed = version_numbers(_UPGRADES_FROM.get(new, ""))
    if not () < old < needed:
        return ""
    return (
        f"it has {installed}, and the etcd {name} of {wanted} needs etcd {_UPGRADES_FROM[new]} first. Run: "
        f"kairos upgrade kubernetes {_step_before(releases, needed, new)}"
    )


def _step_before(releases: Mapping[str, str], needed: tuple[int, ...], new: tuple[int, ...]) -> str:
    """Return the minor version that has the `needed` etcd. Name a release if a later one already has the `new` etcd."""
    steps = [each for each in releases if needed <= etcd_version(releases, each) < new]
    if not steps:
        return "VERSION"
    step = max(steps, key=release_order)
    major, minor = release_order(step)[:2]
    of_minor = (each for each in releases if release_order(each)[:2] == (major, minor))
    if _WITH_CHANNELS.search(step) and all(etcd_version(releases, each) < new for each in of_minor):
        return f"v{major}.{minor}"
    return step
