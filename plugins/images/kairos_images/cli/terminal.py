"""Talks to the user on standard error, because scripts read the standard output of a push."""

from __future__ import annotations

import sys

import click

from kairos_app.cli.output import printable
from kairos_app.cli.progress import ask


def say(*lines: str) -> None:
    """Print lines that may have text from peers."""
    for line in lines:
        click.echo(printable(line), err=True)


def confirm(question: str) -> bool:
    """Ask a question. Without a terminal, the answer is no."""
    if sys.stdin is None or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    return ask(question)
