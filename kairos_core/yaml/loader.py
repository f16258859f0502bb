"""Reads a YAML file into a tree, and repairs text that was damaged by copying from editors, chats or terminals.

Valid YAML without suspect lines is read unchanged. Other text is repaired only where its meaning is unambiguous. Each
repair gives a warning, because other tools read the same file and do not repair it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core.errors import ConfigError
from kairos_core.yaml.composer import compose
from kairos_core.yaml.encoding import MAX_TEXT
from kairos_core.yaml.repair import FENCE, Repaired, fenced, repair
from kairos_core.yaml.tree import YamlNode, printable

FIX_ADVICE = "Fix the file: other tools may fail to read it."


@dataclass(frozen=True, slots=True)
class Document:
    """The parsed tree of one YAML file, and the warnings about its text."""

    root: YamlNode
    warnings: tuple[str, ...] = ()


def read_document(name: str, text: str, order: int = 0) -> Document:
    """Parse one YAML file, and repair it if needed. Raises ConfigError with the file name, the line and the cause."""
    try:
        first = compose(name, text, order)
    except ConfigError:
        if len(text) > MAX_TEXT:
            raise
        repaired = repair(text)
        if not repaired.changes:
            raise
        return _composed(name, text, order, repaired)
    repaired = repair(text, first.suspects) if first.suspects else Repaired(text, {})
    if not repaired.changes:
        return Document(first.root)
    try:
        return Document(compose(name, repaired.text, order).root, _warnings(name, repaired))
    except ConfigError:  # the line was correct, or its meaning is unknown
        return Document(first.root, _warnings(name, repaired))


def _composed(name: str, text: str, order: int, repaired: Repaired) -> Document:
    """Parse repaired YAML text. If parsing fails and the text has a Markdown code block, parse only that block."""
    try:
        return Document(compose(name, repaired.text, order).root, _warnings(name, repaired))
    except ConfigError:
        inside = fenced(text)
        if inside is None or FENCE not in repaired.changes:
            raise
        inner = repair(inside)
        warnings = (*_warnings(name, Repaired("", {FENCE: repaired.changes[FENCE]})), *_warnings(name, inner))
        return Document(compose(name, inner.text, order).root, warnings)


def _warnings(name: str, repaired: Repaired) -> tuple[str, ...]:
    return tuple(
        f"{printable(name)}, {_lines(lines)}: {what}. {FIX_ADVICE}" for what, lines in repaired.changes.items()
    )


def _lines(lines: Sequence[int]) -> str:
    return f"line {lines[0]}" + (f" and {len(lines) - 1} more" if len(lines) > 1 else "")
