"""Builds the error message for a machine name that does not exist, with a suggestion of the nearest name."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import SequenceMatcher

MAX_LISTED = 8
"""Maximum number of names in one message."""

MAX_COMPARED = 64
"""Characters of a name that are compared. The comparison takes quadratic time, and peers choose their own names."""

MIN_SIMILARITY = 0.6
"""The share of matching characters from which a name is suggested; the default of `difflib.get_close_matches`."""


def nearest_names(text: str, names: Iterable[str]) -> list[str]:
    """Return the names that are most similar to `text`, ignoring case. The list is empty if no name is similar."""
    wanted = text[:MAX_COMPARED].lower()
    scores = {name: SequenceMatcher(None, wanted, name[:MAX_COMPARED].lower()).ratio() for name in names}
    best = max([MIN_SIMILARITY, *scores.values()])
    return sorted(name for name, score in scores.items() if score == best)


def name_suggestion(text: str, names: Iterable[str]) -> str:
    """Return a question that suggests the names most similar to `text`, or "" if no name is similar."""
    nearest = nearest_names(text, names)
    return f"Did you mean {_listed(nearest, ' or ')}?" if nearest else ""


def unknown_name_message(text: str, names: Iterable[str]) -> str:
    """Return the error message for the unknown name `text`. It suggests the nearest of `names`, or lists them."""
    known = {name for name in names if name}
    message = f"no machine is named {text[:MAX_COMPARED]!a}"
    if suggestion := name_suggestion(text, known):
        return f"{message}. {suggestion}"
    return f"{message}. Known machines: {_listed(sorted(known), ', ')}" if known else message


def _listed(names: list[str], separator: str) -> str:
    shown = [ascii(name[:MAX_COMPARED])[1:-1] for name in names[:MAX_LISTED]]
    return separator.join([*shown, f"{len(names) - MAX_LISTED} more"] if len(names) > MAX_LISTED else shown)
