"""Reads a configuration file as single settings, so that two files can be compared."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import yaml

from kairos_core.yaml.verbatim import load_verbatim

MAX_SETTINGS = 10_000
"""Nodes of a machine's file that are compared. YAML's aliases let a small file have any number of them."""


def settings_of(text: str) -> dict[str, Any]:
    """Return the values of a file by their dotted names. One that is not valid YAML has none."""
    found = {}
    pending: list[tuple[str, Any]] = []
    with suppress(yaml.YAMLError):
        pending.append(("", load_verbatim(text)))
    for _ in range(MAX_SETTINGS):
        if not pending:
            break
        name, value = pending.pop()
        if isinstance(value, Mapping):
            pending += [(f"{name}.{key}" if name else _top_level(str(key)), child) for key, child in value.items()]
        elif name:
            found[name] = value
    return found


def _top_level(key: str) -> str:
    """Quote a key such as `p2p.dns`. It has no effect, so it differs from the nested setting of that name."""
    return f'"{key}"' if "." in key else key


def differing(one: Mapping[str, Any], other: Mapping[str, Any]) -> list[str]:
    """Return the names of the settings that differ, or that only one file has."""
    return [name for name in sorted({*one, *other}) if one.get(name, ...) != other.get(name, ...)]
