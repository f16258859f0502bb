"""Finds the plugins that were added to this installation, and which of them a node needs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from importlib.metadata import Distribution, entry_points

from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.loader import GROUP, Record, origin, plain
from kairos_core.registry.providers import FOR_COMMANDS, Kind
from kairos_core.registry.registry import load_plugins
from kairos_core.version import __version__

__all__ = ["AddedPlugin", "added_plugins", "is_own"]

_FOR_LAPTOPS = {kind.value for kind in (*FOR_COMMANDS, Kind.ACTIONS)}


@dataclass(frozen=True, slots=True, kw_only=True)
class AddedPlugin:
    """An installed distribution with plugins that is not part of this release of Kairos.

    `name` is normalized, and `aliases` are the names of its plugins and providers. `failure` says why it cannot be
    loaded here, or is empty.
    """

    name: str
    distribution: Distribution
    aliases: frozenset[str]
    has_only_commands: bool
    failure: str


def added_plugins() -> list[AddedPlugin]:
    """Return the added plugins, sorted by name. If there are any, this imports all plugins."""
    added: dict[str, Distribution] = {}
    for point in entry_points(group=GROUP):
        name, version, _ = origin(point)
        if point.dist and not (is_own(name) and version == __version__):
            added[name] = point.dist
    records = load_plugins().records if added else ()
    return [_describe(added[name], [each for each in records if each.distribution == name]) for name in sorted(added)]


def _describe(distribution: Distribution, records: Sequence[Record]) -> AddedPlugin:
    kinds = {kind for record in records for kind in record.kind.split(", ")}
    return AddedPlugin(
        name=plain(distribution.name),
        distribution=distribution,
        aliases=frozenset(name for record in records for name in (record.plugin, record.name)),
        has_only_commands=kinds <= _FOR_LAPTOPS,
        failure=next((record.reason for record in records if record.state == "failed"), ""),
    )
