"""Formats the examples at the end of a command's help."""

from __future__ import annotations

from collections.abc import Mapping


def examples(commands: Mapping[str, str], *, note: str = "") -> str:
    """Return the `epilog` of a click command, given each example and what it does. `note` is a paragraph before them.

    The lines are not wrapped, so keep them within 74 characters.
    """
    lines = ["\b", "Examples:"]  # click's mark for a paragraph that must not be rewrapped
    for command, effect in commands.items():
        lines.append(f"  # {effect}")
        lines.append(f"  {command}")
    if note:
        lines = [note, "", *lines]
    return "\n".join(lines)
