"""Prints the output of commands as JSON or as a table."""

from __future__ import annotations

import json
import os
import stat
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, redirect_stdout, suppress
from pathlib import Path
from typing import Any, NamedTuple

import click

from kairos_core.errors import ControlError
lazy from kairos_app.api import clusters
lazy from kairos_app.cli.suggested_commands import with_cluster

__all__ = ["printable"]

VERDICT_COLORS = {"ok": "green", "note": "yellow", "wrong": "red"}


class Colored(NamedTuple):
    """Untrusted text with the name of a terminal colour."""

    text: str
    color: str | None = None

    def render(self, width: int = 0) -> str:
        """Return the escaped text for `print_colored`, padded with spaces to `width` characters."""
        text = printable(self.text)
        return (click.style(text, fg=self.color) if self.color else text) + " " * (width - len(text))


def for_selected_cluster(text: str) -> str:
    """Add the selected cluster to each command that a message suggests, so that a pasted one reaches it too."""
    name = os.environ.get(clusters.VARIABLE) if "kairos " in text else None
    return with_cluster(text, name) if name else text


def say(line: str) -> None:
    """Print a line of progress or advice on standard error. It may have text from peers."""
    with suppress(OSError):  # a closed terminal must not prevent a command's cleanup
        click.echo(printable(for_selected_cluster(line)), err=True)


def print_line(line: str) -> None:
    """Print a line of a command's result on standard output. It may have text from peers."""
    click.echo(printable(for_selected_cluster(line)))


def print_colored(text: str) -> None:
    """Print text. Its colours appear only on a terminal, and only if $NO_COLOR is empty (https://no-color.org)."""
    is_plain = os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb"
    click.echo(text, color=False if is_plain else None)


def text_beside_json(as_json: bool) -> AbstractContextManager[object]:
    """Send the text that a block prints to standard error, if standard output must be one JSON document."""
    return redirect_stdout(sys.stderr) if as_json else nullcontext()


def print_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print the table that `format_table` returns."""
    print_colored(format_table(header, rows))


def format_table(header: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Lay out rows in aligned columns under a header. Columns that are empty in every row are left out."""
    used = [n for n in range(len(header)) if any(row[n] for row in rows)]
    return format_columns([header[n] for n in used], [[row[n] for n in used] for row in rows])


def printable(text: object) -> str:
    """Return text with control characters escaped. A peer's name may contain terminal escape sequences that inject
    input or hide a line."""
    if (raw := str(text)).isprintable():
        return raw
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in raw)


def printable_lines(text: str) -> str:
    """Escape the control characters in multi-line text. Tabs are kept, because the text may quote a file."""
    return "\n".join("\t".join(map(printable, line.split("\t"))) for line in text.split("\n"))


def format_columns(headers: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Lay out rows in columns under their headers, with two spaces between; an empty cell is a dash."""
    lines = [list(map(Colored, headers)), *(list(map(_cell, row)) for row in rows)]
    widths = [max(len(printable(cell.text)) for cell in column) for column in zip(*lines, strict=True)]
    padded = ("  ".join(cell.render(width) for cell, width in zip(line, widths, strict=True)) for line in lines)
    return "\n".join(line.rstrip() for line in padded)


def _cell(value: object) -> Colored:
    if isinstance(value, Colored):
        return value
    return Colored("-" if value in (None, "") else str(value))


def print_json(value: Any, *, indent: int | None = 2) -> None:
    """Print a value as JSON. With `indent=None` the value takes one line, which suits streams of values."""
    click.echo(json.dumps(value, indent=indent))


def print_result(value: Any, text: str, *, as_json: bool) -> None:
    """Print a command's result: the value as JSON, or else the text."""
    click.echo(json.dumps(value, indent=2) if as_json else for_selected_cluster(text))


def make_stdout_private() -> None:
    """Call this before printing a secret. If standard output is a file, the shell has made it readable by others."""
    with suppress(OSError):
        if sys.platform != "win32" and stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            os.fchmod(sys.stdout.fileno(), 0o600)


def print_or_save(text: str, file: Path | None, *, is_secret: bool) -> None:
    """Print text, or write it to the file of an option --output. Raises ControlError.

    The file is UTF-8, whereas `>` in Windows PowerShell writes UTF-16. A secret goes only into a new, private file.
    """
    from kairos_core.system.files import open_private

    if file is None:
        if is_secret:
            make_stdout_private()
        click.echo(text, nl=False)
        return
    try:
        with open(file, "xb", opener=open_private) if is_secret else open(file, "wb") as stream:
            stream.write(text.encode())
    except FileExistsError:
        raise ControlError(f"{file} already exists. Move it, or choose another --output.") from None
    except OSError as error:
        raise ControlError(f"cannot write {file}: {error.strerror}. Choose another --output.") from None
