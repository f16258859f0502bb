"""Maintains a block of lines in a file that Kairos does not own, such as /etc/hosts or a Corefile. No I/O.

Every line is marked. With only start and end markers, a deleted marker would make us remove other lines too.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

MARK = " # kairos-names"
_HEAD = "# Kairos rewrites the lines that end like this one."
_ADDED_BREAK = "# The line above had no line break."


def with_block(text: str, lines: Sequence[str]) -> str:
    """Replace or append Kairos' marked block of lines in a text. If `lines` is empty, remove the block."""
    present: list[str] = re.findall(r"[^\n]*\n|[^\n]+", text)
    start = next((number for number, line in enumerate(present) if _is_marked(line)), len(present))
    before = "".join(present[:start])
    after = "".join(line for line in present[start:] if not _is_marked(line))
    if not after and f"{_ADDED_BREAK}{MARK}\n" in present:
        before = before.removesuffix("\n")
    if not lines:
        return before + after
    head = [f"\n{_ADDED_BREAK}", _HEAD] if before and not before.endswith("\n") else [_HEAD]
    return before + "".join(f"{line}{MARK}\n" for line in (*head, *lines)) + after


def block_of(text: str) -> list[str]:
    """Return the lines that `with_block` has put into a text."""
    lines = (line.rstrip().removesuffix(MARK) for line in text.split("\n") if _is_marked(line))
    return [line for line in lines if line not in (_HEAD, _ADDED_BREAK)]


def _is_marked(line: str) -> bool:
    return line.rstrip().endswith(MARK)
