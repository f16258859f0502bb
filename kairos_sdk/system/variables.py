"""Tells a file's name from its content in an environment variable. Pipelines pass secrets in both ways."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable

_CONTENT = re.compile(
    r"""
    \S\s*[\r\n]\s*\S          # several lines
    | ^\s*\{ | :\s            # JSON or YAML on one line
    | (?:\b\w{3,5}\s+){5}     # groups of characters, as in a recovery phrase
    | ^[^/\\.]{40,}$          # one long word, such as a key or a token
    | ^(?!/)[\w+/=\s]{80,}$   # base64
    """,
    re.VERBOSE,
)

_PATH = re.compile(
    r"""
    (?: \.{0,2}/ | ~/ | [A-Za-z]:[/\\] ) [^\r\n]*                  # no key, token or document begins like this
    | (?! .* (?:[a-z0-9]{4}[-_]){5} ) (?:[a-z0-9]{1,15}[-_])+ [a-z0-9]{1,15}  # words, but not a phrase's groups
    """,
    re.VERBOSE,
)
"""Names of files that look like content, and may not exist yet."""


def is_content(value: str) -> bool:
    """Return True if a variable that may name a file has the content instead, even a damaged one.

    Such a value may be secret, so never print it, and never create a file of that name.
    """
    if not _CONTENT.search(value) or _PATH.fullmatch(value):
        return False
    return not (os.path.exists(value) or os.path.isdir(os.path.dirname(value)))


def variables_to_save(names: Iterable[str]) -> dict[str, str]:
    """Return those of the named variables that are set and may be written to a file: all but a secret's content."""
    values = {name: os.environ.get(name, "") for name in names}
    return {name: value for name, value in values.items() if value and not is_content(value)}
