"""Finds the plugins that were added to this installation, and which of them a node needs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from importlib.metadata import Distribution, entry_points

from kairos_app.install.bundled_plugins import OFFICIAL
from kairos_core.errors import PluginError
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.loader import GROUP, Record, origin, plain
from kairos_core.registry.providers import FOR_COMMANDS, Kind
from kairos_core.registry.registry import load_plugins
from kairos_core.version import __version__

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


def find_plugins(words: Iterable[str], known: Collection[str] = (), fallback: Collection[str] = ()) -> frozenset[str]:
    """Return the distributions for names such as kairos-net-vpn, net_vpn or vpn. Raises PluginError.

    They are among Kairos' own, the added ones and the `known` ones. An added one also answers to its aliases.
    The names in `fallback` count only for a word that means none of these.
    """
    found = set()
    for word in words:
        name = plain(word)
        aliases = {each.name: set(map(plain, each.aliases)) for each in added_plugins()}
        choices = OFFICIAL.union(known, aliases)
        matches = {each for each in choices if each.endswith(f"-{name}") or name in aliases.get(each, ())}
        matches = matches or {each for each in fallback if f"-{each}".endswith(f"-{name}")}
        if name in choices:
            matches = {name}
        if len(matches) != 1:
            problem = "several plugins are" if matches else "no plugin is"
            raise PluginError(f"{problem} called {word!r}. Name one of these: {', '.join(sorted(matches or choices))}")
        found |= matches
    return frozenset(found)


def _describe(distribution: Distribution, records: Sequence[Record]) -> AddedPlugin:
    kinds = {kind for record in records for kind in record.kind.split(", ")}
    return AddedPlugin(
        name=plain(distribution.name),
        distribution=distribution,
        aliases=frozenset(name for record in records for name in (record.plugin, record.name)),
        has_only_commands=kinds <= _FOR_LAPTOPS,
        failure=next((record.reason for record in records if record.state == "failed"), ""),
    )
