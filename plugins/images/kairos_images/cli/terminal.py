"""Talks to the user on standard error, because scripts read the standard output of a push."""

from __future__ import annotations

import sys

from kairos_app.cli.output import say as say_line
from kairos_app.cli.progress import ask


def say(*lines: str) -> None:
    """Print lines that may have text from peers."""
    for line in lines:
        say_line(line)


def confirm(question: str) -> bool:
    """Ask a question. Without a terminal, the answer is no."""
    if sys.stdin is None or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    return ask(question)
