"""Implements `ClusterSettings` for an engine whose settings are nested mappings. No I/O."""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kairos_core.errors import EngineError
from kairos_core.interfaces.cluster_settings import ClusterSetting, ClusterSettings, SettingScope
from kairos_core.settings import SecretStr
from kairos_core.yaml.tree import nested_form

__all__ = ["NestedSettings", "leaves_of", "shown_value"]


class NestedSettings(ClusterSettings):
    """Treats each list and single value as one setting, whose name is its dotted path.

    `defaults` has the default values by name. `inherited` has the values of the last call of `inherit`, by path.
    """

    def __init__(self, defaults: Mapping[str, Any]) -> None:
        self._defaults = defaults
        self._named: frozenset[str] = frozenset()
        self.inherited: dict[tuple[str, ...], Any] = {}

    @abstractmethod
    def scope_of(self, name: str) -> SettingScope | None:
        """Return the scope of a setting, or None if it does not belong to the cluster."""

    def files_of(self, name: str, value: Any) -> Sequence[str]:
        """Return the absolute paths that a setting names."""
        return ()

    def has_inherited(self, name: str) -> bool:
        """Return True if the last call of `inherit` named this setting."""
        return name in self._named

    def settings_in(self, tree: Mapping[str, Any]) -> list[ClusterSetting]:
        """Return the cluster's settings in a nested mapping."""
        return [
            ClusterSetting(
                name=name,
                scope=scope,
                value=SecretStr(json.dumps([path, value], default=_plain)),
                shown=shown_value(name, value),
                files=tuple(self.files_of(name, value)),
            )
            for path, value in leaves_of(tree).items()
            if (scope := self.scope_of(name := ".".join(path)))
            and (self.has_inherited(name) or value != self._defaults.get(name))
        ]

    def inherit(self, values: Mapping[str, SecretStr]) -> None:
        self._named = frozenset(values)
        self.inherited = {}
        for name in sorted(values):
            text = values[name].get_secret_value()
            if text and self.scope_of(name) not in (None, SettingScope.REGISTRATION):
                try:
                    path, value = json.loads(text)
                except ValueError, TypeError:
                    raise EngineError(f"the cluster's value of {name} is damaged. Set it in kairos.yaml.") from None
                if ".".join(path) == name and value != self._defaults.get(name):
                    self.inherited[tuple(path)] = value

    def show(self, name: str, value: SecretStr) -> str | None:
        try:
            _, parsed = json.loads(value.get_secret_value())
        except ValueError, TypeError:
            return None
        return shown_value(name, parsed)

    def completed(self, tree: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of a nested mapping, with the inherited settings that it lacks."""
        result: dict[str, Any] = json.loads(json.dumps(tree, default=_plain))
        for path, value in self.inherited.items():
            branch: Any = result
            for key in path[:-1]:
                branch = branch.setdefault(key, {}) if isinstance(branch, dict) else None
            if isinstance(branch, dict):
                branch.setdefault(path[-1], value)
        return result


def leaves_of(tree: Mapping[str, Any]) -> dict[tuple[str, ...], Any]:
    """Return the lists and single values of a nested mapping, by path."""
    found: dict[tuple[str, ...], Any] = {}
    for key, value in tree.items():
        if isinstance(value, Mapping):
            found |= {(str(key), *path): leaf for path, leaf in leaves_of(value).items()}
        elif value is not None:
            found[str(key),] = json.loads(json.dumps(value, default=_plain))
    return found


def dotted_keys(values: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each top-level key such as `networking.podSubnet`, which no engine reads, with the text of a warning."""
    for key in values:
        if "." in key:
            yield key, f"has no effect. Write each part of the name as a key of its own: {nested_form(key.split('.'))}"


def value_at(tree: Any, *path: str) -> Any:
    """Return the value at a path in a nested mapping, or None."""
    for key in path:
        tree = tree.get(key) if isinstance(tree, Mapping) else None
    return tree


def shown_value(name: str, value: Any) -> str:
    """Return a setting's value as text for `ClusterSetting.shown`, with only the parts that are known to be harmless.

    `name` may be a dotted path. Environment variables, and the passwords and tokens in URLs, are never shown.
    """
    from kairos_sdk.service.shown_values import harmless_part  # noqa: PLC0415 - most agents have no such setting

    masked = harmless_part(name, value)
    return masked if isinstance(masked, str) else json.dumps(masked, sort_keys=True)


def _plain(value: object) -> object:
    return dict(value) if isinstance(value, Mapping) else str(value)
