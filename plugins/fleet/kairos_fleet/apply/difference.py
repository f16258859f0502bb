"""Describes a change of the applied settings by the values that a machine will have. No I/O, and no secrets."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import Any, TypeAlias

from kairos_app.doctor.partial_config import SettingText, combined_list
from kairos_fleet.apply.layers import Key, Values, file_path

OwnValues: TypeAlias = Mapping[str, Any]
"""What a machine's own files set, by name, as `kairos config` shows it."""


def depends_on_own_files(old: Values, new: Values) -> bool:
    """Return True if a machine's own files affect the result: a list is added to theirs, or a setting is removed."""
    return any(key not in new or _is_list(new[key]) for key in _changed(old, new) if not file_path(key))


def describe_difference(old: Values, new: Values, own: OwnValues | None = MappingProxyType({})) -> tuple[str, ...]:
    """Return a line for each setting that changes. `own` is None if the machine's own files are unknown."""
    lines = []
    for key in _changed(old, new):
        name = ".".join(key)
        theirs = (own or {}).get(name)
        if key not in new and file_path(key):
            lines.append(f"- {name}: {old[key].shown} (deleted, unless somebody has changed it)")
            continue
        if key not in new:
            value = "" if theirs is None else f": {_text(theirs)}"
            lines.append(f"- {name}: {old[key].shown} (the machine's own files decide again{value})")
            continue
        after = _in_force(new[key], theirs)
        line = f"~ {name}: {_in_force(old[key], theirs)} -> {after}" if key in old else f"+ {name}: {after}"
        if _is_list(new[key]) and own is None:
            line += " (after any items in the machine's own files, which it has not reported)"
        elif _is_list(new[key]) and isinstance(theirs, list) and theirs:
            items = "item" if len(theirs) == 1 else f"{len(theirs)} items"
            line += f" (the machine's own files set the first {items})"
        lines.append(line)
    return tuple(lines)


def _changed(old: Values, new: Values) -> list[Key]:
    return [
        key
        for key in sorted(old.keys() | new.keys())
        if key not in old or key not in new or old[key].yaml != new[key].yaml
    ]


def _is_list(value: SettingText) -> bool:
    return value.yaml.startswith("[")


def _in_force(applied: SettingText, own: object) -> str:
    """Return an applied value as the machine reads it: a list comes after the one in its own files."""
    if _is_list(applied) and isinstance(own, list):
        with suppress(ValueError):  # a secret list is shown as ***
            return _text(combined_list(own, json.loads(applied.shown)))
    return applied.shown


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
