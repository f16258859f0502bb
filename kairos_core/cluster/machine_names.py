"""Makes the names that machines give themselves safe to show, and suggests the nearest name for a misspelt one."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kairos_core.model import PeerId

MAX_LISTED = 8
"""Maximum number of names in one message."""

MAX_COMPARED = 64
"""Characters of a name that are compared. The comparison takes quadratic time, and peers choose their own names."""

MIN_SIMILARITY = 0.6
"""The share of matching characters from which a name is suggested; the default of `difflib.get_close_matches`."""

_HOST_NAME = re.compile(r"\w[\w.-]{0,252}", re.ASCII)


def is_safe_name(name: object) -> bool:
    """Return True if a name is safe in a message or a shell command. A machine could name itself `x; curl … | sh`."""
    return isinstance(name, str) and _HOST_NAME.fullmatch(name) is not None


def safe_name(name: object, peer: PeerId) -> str:
    """Return a machine's self-reported name if that name is a host name, otherwise the machine's short peer id."""
    return str(name) if is_safe_name(name) else peer.short


def unique_names(names: Mapping[PeerId, str]) -> dict[PeerId, str]:
    """Return a safe name for each machine. Machines that share a name get their short peer id as a suffix."""
    safe = {peer: safe_name(name, peer) for peer, name in names.items()}
    uses = Counter(safe.values())
    return {peer: name if uses[name] == 1 else f"{name}-{peer.short}" for peer, name in safe.items()}


def nearest_names(text: str, names: Iterable[str]) -> list[str]:
    """Return the names that are most similar to `text`, ignoring case. The list is empty if no name is similar."""
    from difflib import SequenceMatcher  # noqa: PLC0415 - only needed for an error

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
