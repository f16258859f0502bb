"""Describes a change of the applied settings by the values that a machine will have. No I/O, and no secrets."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from difflib import SequenceMatcher
from types import MappingProxyType
from typing import Any

from kairos_app.doctor.partial_config import SettingText, combined_list
from kairos_core.config.manifests import is_manifest
from kairos_fleet.apply.layers import Key, Values, file_path

type OwnValues = Mapping[str, Any]
"""What a machine's own files set, by name, as `kairos config` shows it."""

_FLAG = re.compile(r"--?[\w-]+")


def depends_on_own_files(old: Values, new: Values) -> bool:
    """Return True if a machine's own files affect the result: a list is added to theirs, or a setting is removed."""
    return any(key not in new or _is_list(new[key]) for key in _changed(old, new) if not file_path(key))


def describe_difference(old: Values, new: Values, own: OwnValues | None = MappingProxyType({})) -> tuple[str, ...]:
    """Return a line for each setting or item that changes. `own` is None if the machine's own files are unknown."""
    lines = []
    for key in _changed(old, new):
        name = ".".join(key)
        theirs = (own or {}).get(name)
        if key not in new and file_path(key):
            effect = "its objects stay" if is_manifest(file_path(key)) else "deleted, unless somebody has changed it"
            lines.append(f"- {name}: {old[key].shown} ({effect})")
            continue
        before = items_of(old.get(key), theirs)
        after = items_of(new.get(key), theirs)
        if before is not None and after is not None:
            lines += _describe_list(name, before, after)
            if own is None:
                lines.append(f"! {name} also has any items in the machine's own files, which it has not reported")
        elif key not in new:
            value = "" if theirs is None else f": {_text(theirs)}"
            lines.append(f"- {name}: {old[key].shown} (the machine's own files decide again{value})")
        elif key in old:
            lines.append(f"~ {name}: {old[key].shown} -> {new[key].shown}")
        else:
            lines.append(f"+ {name}: {new[key].shown}")
    return tuple(lines)


def _changed(old: Values, new: Values) -> list[Key]:
    return [
        key
        for key in sorted(old.keys() | new.keys())
        if key not in old or key not in new or old[key].yaml != new[key].yaml
    ]


def _is_list(value: SettingText) -> bool:
    return value.yaml.startswith("[")


def items_of(applied: SettingText | None, own: object) -> list[str] | None:
    """Return the items that a machine reads, first those in its own files. None for no list, or a secret one."""
    items = own if isinstance(own, list) else []
    if applied is not None:
        if not (_is_list(applied) and applied.shown.startswith("[")):
            return None
        items = combined_list(items, json.loads(applied.shown))
    texts: list[str] = []
    for text in map(_text, items):
        if texts and _FLAG.fullmatch(texts[-1]) and not text.startswith("-"):  # a flag's value may be the next item
            texts[-1] += f" {text}"
        else:
            texts.append(text)
    return texts


def _describe_list(name: str, before: list[str], after: list[str]) -> list[str]:
    lines = []
    for step, old_start, old_end, new_start, new_end in SequenceMatcher(
        a=before, b=after, autojunk=False
    ).get_opcodes():
        if step != "equal":
            lines += [f"- {name}: {item}" for item in before[old_start:old_end]]
            lines += [f"+ {name}: {item}" for item in after[new_start:new_end]]
    return lines or [f"~ {name}: the same items, apart from any secret in them"]


def _text(value: object) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
