"""Reads a running cluster's choice of plugins, so that a new machine gets the same."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterPlugins:
    """The distributions that all masters have, and those that all masters omit."""

    installed: frozenset[str] = frozenset()
    omitted: frozenset[str] = frozenset()

    @classmethod
    def parse(cls, rollouts: Mapping[str, Any], inventories: Mapping[str, Any]) -> ClusterPlugins:
        """Read two documents of the API. A worker has no say, and agents up to 0.5.0 list no plugins."""
        masters = [inventories.get(each["peer"], {}) for each in rollouts.get("machines", ()) if each["is_master"]]
        masters = [each for each in masters if each.get("plugins")]
        if not masters:
            return cls()
        return cls(
            installed=frozenset.intersection(*(frozenset(each["plugins"]) for each in masters)),
            omitted=frozenset.intersection(*(frozenset(each["omitted_plugins"]) for each in masters)),
        )
