"""Reads which plugins an unpacked archive ("tree") has, and which ones it omits.

    lib/python3/dist-packages/   the archive's packages
    lib/python3/omitted/         the `.dist-info` of the archive's omitted plugins. Python does not find them there
    lib/python3/kept/            third-party plugins of the version before, with their libraries
    OMITTED                      the plugins that the next version must omit too, one on each line
    WITH, WITHOUT                the plugins that the user has asked to add or to drop, one on each line

A plugin is named by its normalized distribution, such as kairos-net-vpn.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from importlib.metadata import PathDistribution
from pathlib import Path
from typing import Any

from kairos_app.install.versions import build_of, running_tree
from kairos_core.registry.builtin_names import EARLY_PLUGINS, OWN_PLUGINS
from kairos_core.registry.loader import GROUP, plain
from kairos_core.system.files import is_present
from kairos_core.version import version_numbers

PACKAGES = "lib/python3/dist-packages"
OMITTED_PACKAGES = "lib/python3/omitted"
KEPT_PACKAGES = "lib/python3/kept"
OMITTED = "OMITTED"

WITH = "WITH"
"""The file of an archive that lists plugins to install although the machine has omitted them."""

WITHOUT = "WITHOUT"
"""The file of an archive that lists plugins to drop although the machine has them."""

OFFICIAL = frozenset(plain(f"kairos-{name}") for name in OWN_PLUGINS)
"""The distributions of Kairos' own plugins."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,99}")


def describe_plugins() -> dict[str, object]:
    """Return the running archive's plugins as fields of the inventory. Without an archive, there are none."""
    tree = running_tree()
    if tree is None:
        return {}
    plugins = bundled_plugins(tree)
    return {
        "plugins": sorted(plugins),
        "omitted_plugins": sorted(read_names(tree / OMITTED)),
        "plugin_versions": third_party_versions(info.name for info in plugins.values()),
    }


def agreed_plugins(inventories: Iterable[Any], key: str) -> frozenset[str]:
    """Return the names that all these inventories have under a key. Those that list no plugins do not count.

    Only agents that run an archive list them.
    """
    listing = [each for each in inventories if isinstance(each, dict) and each.get("plugins")]
    lists: list[list[object]] = [each[key] if isinstance(each.get(key), list) else [] for each in listing]
    names = {name for each in lists for name in each if isinstance(name, str) and _NAME.fullmatch(name)}
    return frozenset(name for name in names if all(name in each for each in lists))


def third_party_versions(dist_infos: Iterable[str]) -> dict[str, str]:
    """Return the version of each third party's distribution, for the names of `.dist-info` directories."""
    versions = {distribution_name(each): each.removesuffix(".dist-info").partition("-")[2] for each in dist_infos}
    return {name: version for name, version in versions.items() if name not in OFFICIAL}


def is_older(version: str, other: str) -> bool:
    """Compare two versions by PEP 440. Local labels, such as a commit, have no order."""
    from packaging.version import InvalidVersion, Version  # noqa: PLC0415 - an idle agent does not need it

    try:
        return Version(version.partition("+")[0]) < Version(other.partition("+")[0])
    except InvalidVersion:
        return False


def distribution_name(dist_info: str) -> str:
    """Return the normalized distribution for the name of a `.dist-info` directory."""
    return plain(dist_info.partition("-")[0])


def distributions_in(*directories: Path) -> dict[str, Path]:
    """Return the `.dist-info` of each distribution in these directories."""
    return {distribution_name(info.name): info for each in directories for info in each.glob("*.dist-info")}


def plugins_in(*directories: Path) -> dict[str, Path]:
    """Return the `.dist-info` of each plugin in these directories."""
    found = distributions_in(*directories)
    found.pop("kairos-core", None)
    return {name: info for name, info in found.items() if GROUP in PathDistribution(info).entry_points.groups}


def bundled_plugins(tree: Path) -> dict[str, Path]:
    """Return the `.dist-info` of each plugin that Kairos loads from a tree."""
    return plugins_in(tree / PACKAGES, tree / KEPT_PACKAGES)


def omitted_plugins(tree: Path) -> set[str]:
    """Return the plugins that a tree lacks by choice, and not because they are newer than the tree."""
    release = version_numbers(build_of(tree))[:2]
    existing = {plain(f"kairos-{name}") for first, names in EARLY_PLUGINS.items() if first <= release for name in names}
    return (existing | read_names(tree / OMITTED)) - bundled_plugins(tree).keys()


def read_names(file: Path) -> set[str]:
    """Return the names in OMITTED, WITH or WITHOUT. A missing file has none."""
    return set(file.read_text().split()) if is_present(file) else set()
