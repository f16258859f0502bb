"""Decides whether the etcd of one release can use the data of another. No I/O.

An engine may change etcd's minor version in any release, so Kubernetes' minor version does not tell. `releases` is an
engine's `Upgrader.etcd_versions`. Pass an empty one for a machine or a cluster that has no etcd.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from kairos_core.version import release_order, version_numbers

__all__ = ["etcd_step_problem", "etcd_version", "is_etcd_downgrade"]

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
    steps = [each for each in releases if needed <= etcd_version(releases, each) < new]
    return (
        f"it has {installed}, and the etcd {name} of {wanted} needs etcd {_UPGRADES_FROM[new]} first. Run: "
        f"kairos upgrade kubernetes {max(steps, key=release_order, default='VERSION')}"
    )
