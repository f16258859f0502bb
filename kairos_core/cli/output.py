"""Prints the output of commands as JSON or as a table."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import click


def print_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print rows in aligned columns under a header. Columns that are empty in every row are left out."""
    used = [n for n in range(len(header)) if any(row[n] for row in rows)]
    click.echo(format_columns([header[n] for n in used], [[row[n] for n in used] for row in rows]))


def printable(text: object) -> str:
    """Return text with control characters escaped. A peer's name may contain terminal escape sequences that inject
    input or hide a line."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in str(text))


def printable_lines(text: str) -> str:
    """Escape the control characters in multi-line text. Tabs are kept, because the text may quote a file."""
    return "\n".join("\t".join(map(printable, line.split("\t"))) for line in text.split("\n"))


def format_columns(headers: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Lay out rows in columns under their headers, with two spaces between; an empty cell is a dash."""
    lines = [list(headers), *([printable("-" if cell in (None, "") else cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    padded = ("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)) for line in lines)
    return "\n".join(line.rstrip() for line in padded)


def print_json(value: Any, *, indent: int | None = 2) -> None:
    """Print a value as JSON. With `indent=None` the value takes one line, which suits streams of values."""
    click.echo(json.dumps(value, indent=indent))
