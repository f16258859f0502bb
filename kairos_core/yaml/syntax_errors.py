"""Error messages for invalid YAML: the line, the cause in plain words, and the remedy."""

from __future__ import annotations

import re
from itertools import islice

import yaml

from kairos_core.yaml.tree import printable

_BREAK = re.compile("\r\n|[\n\r\x85\u2028\u2029]")
_LINES = re.compile("(?:\\A|\r\n|[\n\r\x85\u2028\u2029])([ \t]*+)")
_FORBIDDEN = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""The characters that YAML forbids (1.2.2, section 5.1)."""

_LIMIT_OF_LIBYAML = "maximum nesting depth"
"""The nesting error of newer libyaml versions, which is raised before our own depth check sees the events."""


def syntax_error(name: str, error: yaml.MarkedYAMLError, text: str, too_deep: str) -> str:
    """Return the message for a YAML syntax error, with its likely cause. `too_deep` is the message for deep nesting."""
    mark = error.problem_mark or error.context_mark
    name = printable(name)
    if mark and _LIMIT_OF_LIBYAML in (error.problem or ""):
        return f"{name}, line {mark.line + 1}: {too_deep}"
    if mark and _begins_with_tab(text, mark.line):
        return (
            f"{name}, line {mark.line + 1}: the line is indented with a tab, but YAML requires spaces. "
            "Replace all such tabs with two spaces per level."
        )
    if error.context_mark and error.context == "while scanning a quoted scalar":
        return f"{name}, line {error.context_mark.line + 1}: a quote opens here and is never closed. Close it."
    where = f"{name}, line {mark.line + 1}, column {mark.column + 1}" if mark else name
    what = ", ".join(part for part in (error.context, error.problem) if part)
    return f"{where}: this is not YAML: {what}. Check indentation, colons and quotes here and just above."


def _begins_with_tab(text: str, line: int) -> bool:
    found = next(islice(_LINES.finditer(text), line, None), None)
    return found is not None and "\t" in found[1]


def forbidden_character(name: str, text: str) -> str:
    """Return the message for the first character that YAML forbids."""
    found = _FORBIDDEN.search(text)
    name = printable(name)
    if found is None:
        return f"{name}: the file is not text. Is it a cloud-config?"
    line = len(_BREAK.findall(text, 0, found.start())) + 1
    return (
        f"{name}: the file is not text: line {line} holds U+{ord(found[0]):04X}, an invisible character that YAML "
        "forbids. Is it a cloud-config? If so, retype that line."
    )
