"""Refuses a list of arguments that would silently remove flags of an earlier `kairos apply`. No I/O."""

import json
import re
import shlex
from collections.abc import Iterable

from kairos_fleet.apply.difference import items_of
from kairos_fleet.apply.layers import Layer, Values, is_below
from kairos_sdk.errors import OperationError

_FLAG = re.compile(r"--?(?P<name>[\w.-]+)(?:[= ]+(?P<value>.*))?", re.DOTALL)

_ADDITIVE = ("disable", "disable-components", "tls-san", "taints", "labels", "node-taint", "node-label")
"""The flags whose values add up, so that another value is no replacement."""


def refuse_dropped_flags(layer: Layer, changes: Iterable[tuple[Values, Values]]) -> None:
    """Raise OperationError unless the layer keeps each applied flag, gives it a new value, or unsets its list.

    `changes` has each machine's applied settings without and with the layer.
    """
    for old, new in changes:
        for key in sorted(old.keys() & new.keys() & layer.values.keys()):
            if not (key[-1] == "args" or key[-1].endswith("_args")) or is_below(key, layer.unset):
                continue
            before = _flags(items_of(old[key], None) or ())
            after = _flags(items_of(new[key], None) or ())
            wanted = set(map(_subject, after))
            if dropped := [each for each in before if _subject(each) not in wanted]:
                name = ".".join(key)
                complete = json.dumps([*dropped, *after], ensure_ascii=False)
                raise OperationError(
                    f"nothing was changed, because the file would remove {', '.join(dropped)} from the applied {name}."
                    f"\nTo keep what is applied, write the complete list:\n  {name}: {complete}"
                    + "\nReplace each *** with its secret." * ("***" in complete)
                    + f"\nTo remove it, add: --unset {name}"
                )


def _flags(items: Iterable[str]) -> list[str]:
    """Return one text for each flag, and for each value of an additive flag. An item may have several flags."""
    flags = []
    for item in items:
        for text in re.split(r"\s+(?=--\w)", item.strip()) if item == " ".join(_words(item)) else [item]:
            match = _FLAG.fullmatch(text)
            if match and match["name"] in _ADDITIVE and match["value"]:
                flags += [f"--{match['name']}={each.strip()}" for each in match["value"].strip("\"'").split(",")]
            else:
                flags.append(text)
    return flags


def _words(item: str) -> list[str]:
    try:
        return shlex.split(item)
    except ValueError:
        return []


def _subject(flag: str) -> tuple[str, ...]:
    """Return what a flag sets, without the value. That of `--kubelet-arg=max-pods=200` includes `max-pods`."""
    match = _FLAG.fullmatch(flag)
    if match is None:
        return (flag,)
    if match["name"] in _ADDITIVE or match["name"].endswith("-arg"):
        return match["name"], (match["value"] or "").lstrip("\"'-").partition("=")[0]
    return (match["name"],)
