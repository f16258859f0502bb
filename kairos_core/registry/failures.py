"""Describes a plugin that could not be loaded, so that a node can tell whether it may run without it.

Such a plugin has registered nothing. What it would offer is inferred from the text of its module, and from its name.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from importlib.metadata import EntryPoint
from importlib.util import find_spec
from pathlib import Path

from kairos_core.registry.builtin_names import OWN_FEATURES, is_own
from kairos_core.registry.providers import Kind

_PREFIXES = {kind.value: kind for kind in Kind} | {"net": Kind.NETWORK, "store": Kind.LEDGER_STORE}


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedPlugin:
    """A plugin that has failed, or has refused to load."""

    plugin: str
    distribution: str
    reason: str
    kinds: frozenset[Kind] = frozenset()  # empty if they are unknown
    features: frozenset[str] = frozenset()
    strings: frozenset[str] = frozenset()  # the quoted words in its module, such as its sections and providers
    has_refused: bool = False

    def __str__(self) -> str:
        return f"the plugin {self.plugin} of {self.distribution} cannot be loaded: {self.reason.rstrip('.')}"

    @property
    def built_in_name(self) -> str:
        """The provider after which one of Kairos' own backends is named: k3s for engine_k3s. Otherwise empty."""
        prefix, _, name = self.plugin.partition("_")
        return name if is_own(self.distribution) and prefix in _PREFIXES else ""

    def may_offer(self, kind: Kind) -> bool:
        """Return False if the plugin is known to have no provider of this kind."""
        return not self.kinds or kind in self.kinds

    def why_needed(self, kind: Kind) -> str:
        """Return the error message for a node that would probably use a provider of this plugin."""
        return (
            f"{self}. Without it, this node's {kind.noun} could change, so the agent does not start. Install a working "
            f"version. If the node does not use the plugin, add {self.plugin} to p2p.plugins.disabled."
        )


def describe_failure(point: EntryPoint, distribution: str, reason: str, *, has_refused: bool) -> FailedPlugin:
    """Describe a plugin without running any of its code."""
    source = _source(point.value.partition(":")[0].strip())  # `point.module` raises for an invalid value
    kinds = {kind for kind in Kind if re.search(rf"\b{kind.hook}\b", source)}
    features = set(re.findall(r"""\bfeature\s*=\s*["']([\w-]+)""", source))
    prefix, _, name = point.name.replace("-", "_").removeprefix("kairos_").partition("_")
    if kind := _PREFIXES.get(prefix):
        kinds = kinds or {kind}
        if feature := OWN_FEATURES.get((kind, name)):
            features.add(feature)
    return FailedPlugin(
        plugin=point.name,
        distribution=distribution,
        reason=reason,
        kinds=frozenset(kinds),
        features=frozenset(features),
        strings=frozenset(re.findall(r"""["']([\w.-]+)["']""", source)),
        has_refused=has_refused,
    )


def _source(module: str) -> str:
    """Return the text of a module, or "" if it has none."""
    package, *parts = module.split(".")
    try:
        spec = find_spec(package)  # for a submodule, it would import the package
        if spec is None:
            return ""
        files = [Path(spec.origin)] if spec.origin and not parts else []
        for directory in spec.submodule_search_locations or ():
            path = Path(directory, *parts)
            files += [path / "__init__.py", path.with_suffix(".py")]
        return next((file.read_text("utf-8", "replace") for file in files if file.is_file()), "")
    except ImportError, OSError, ValueError:
        return ""
