"""Repairs YAML text that a document editor, a chat tool or a terminal has changed, line by line.

Used for files that are not valid YAML, or have suspect lines. Line numbers are preserved. The content of block scalars
(`content: |`) is kept, since it belongs to other tools. One pass, in linear time.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass, field

from kairos_core.yaml.characters import (
    CLOSING,
    DASHES,
    OPENING,
    SPACES,
    ZERO_WIDTH,
    is_quoted_typographically,
)

_SPACE = re.compile(f"[{SPACES}]")
_NOTHING = re.compile(f"[{ZERO_WIDTH}]")
_UNUSUAL = SPACES + ZERO_WIDTH
_WHITE = " \t" + _UNUSUAL
_LINE = re.compile(
    rf"(?P<indent>[{_WHITE}]*+)(?P<items>(?:[-{DASHES}][{_WHITE}]++)?+(?:-[{_WHITE}]++)*+)"
    rf"(?:(?P<key>[\w./{OPENING}{CLOSING}-]{{1,100}}+)(?P<colon>[{_WHITE}]*+(?::(?:[{_WHITE}]++|$)|：[{_WHITE}]*+)))?(?P<rest>.*)",
    re.DOTALL,
)
_BREAKS = re.compile("(\r\n|[\n\r\x85\u2028\u2029])")
_FENCE = re.compile(rf"[{_WHITE}]*+(?:```+|~~~+)[\w {SPACES}-]{{0,30}}")
_HEREDOC = re.compile(r"[$#>]? ?(?:sudo )?(?:cat|tee) [^<]{0,200}<<-? ?['\"\\]?(\w{1,20})['\"]?.*")
_BLOCK = re.compile(r"[|>][-+0-9]{0,2}\Z")
_COMMENT = re.compile(r"\s#")
_BEFORE_COMMENT = re.compile(f"(?<![{SPACES}])[{SPACES}]++(?=# )")
_TOKEN = re.compile(
    rf"[{_WHITE}]*+[\"'{OPENING}{CLOSING}]?([A-Za-z0-9+/]*+={{0,2}})[\"'{OPENING}{CLOSING}]?\\?[{_WHITE}]*+"
)

_ENTITIES = {
    "nbsp": " ",
    "#160": " ",
    "quot": '"',
    "#34": '"',
    "#39": "'",
    "apos": "'",
    "amp": "&",
    "lt": "<",
    "gt": ">",
}
_ENTITY = re.compile(f"&({'|'.join(_ENTITIES)});")
_GLUED = re.compile(r"([A-Za-z][\w-]{0,40}+):(?=[^\s/:])")
_ENDS = ("EOF", "EOL", "EOT")
"""The usual end marks of a here-document, for files whose first line was not copied."""

SPACE = "found no-break or other unusual spaces, expected plain spaces"
TAB = "found a tab, expected a space"
DASH = "found a typographic dash, expected a hyphen"
FENCE = "found a Markdown code fence, which is not YAML"
ENTITY = "found HTML entities such as &nbsp;"
GLUED = "a space is missing after a colon"
SHELL = "found a shell command, which is not YAML"
QUOTES = "found typographic quotes, expected straight quotes"
TEMPLATE = "a value that begins with {{ must be quoted"
TOKEN = "the token is broken into several lines"  # noqa: S105 - a message, not a password


MAX_LINES = 20_000
"""Maximum lines in a file to repair; real ones have hundreds. Repair costs 20 µs per line."""


@dataclass(frozen=True, slots=True)
class Repaired:
    """The repaired YAML text, and the numbers of the changed lines, grouped by the kind of repair."""

    text: str
    changes: dict[str, list[int]]


def repair(text: str, only: Collection[int] | None = None) -> Repaired:
    """Return the repaired YAML text.

    If `only` lists line numbers (counted from 1), repair only the white space on those lines.
    """
    parts = _BREAKS.split(text)
    if len(parts) > 2 * MAX_LINES:
        return Repaired(text, {})
    work = _Lines(parts[::2], only)
    work.run()
    parts[::2] = work.lines
    return Repaired("".join(parts), work.changes)


def fenced(text: str) -> str | None:
    """Blank all lines outside a text's Markdown code block. Return None unless the text has exactly one such block."""
    parts = _BREAKS.split(text)
    fences = [number for number in range(0, len(parts), 2) if _FENCE.fullmatch(parts[number])]
    if len(fences) != 2:
        return None
    first, last = fences
    inside = (part if number % 2 or first < number < last else "" for number, part in enumerate(parts))
    return "".join(inside)


@dataclass(slots=True)
class _Lines:
    lines: list[str]
    only: Collection[int] | None
    changes: dict[str, list[int]] = field(default_factory=dict)
    at: int = 0
    end: str = ""  # the end mark of a here-document
    is_continued: bool = False  # the shell command continues on the next line

    def run(self) -> None:
        while self.at < len(self.lines):
            parent = self._line()
            self.at += 1
            if parent is not None:
                self._skip_block(parent)

    def _line(self) -> int | None:
        """Repair the current YAML line. If it starts a block scalar, return the column of the scalar's key or dash."""
        line = self.lines[self.at]
        if self.only is None:
            if self._is_wrapping(line):
                return None
            line = self._unescaped(line)
        found = _LINE.fullmatch(line)
        assert found is not None  # the pattern matches any text
        items = self._items(found["items"])
        key = found["key"] or ""
        rest = self._end(found["rest"])
        start = self._white(found["indent"])
        if not (items or key) and rest[:1] in ("", "#") and "\t" in start:
            self._note(TAB)  # YAML treats a tab as indentation even on an empty line
            start = " " * len(start) if rest else ""
        colon = self._colon(found["colon"] or "")
        if self.only is None:
            if not items and not key and _GLUED.match(rest):
                self._note(GLUED)
                key, _, rest = rest.partition(":")
                colon = ":"
            is_token = key.endswith("network_token") and colon
            rest = self._token(rest) if is_token else self._value(rest, bool(key or items))
            colon += " " if colon.endswith(":") and rest else ""
        self._put(f"{start}{items}{key}{colon}{rest}")
        owner = _block_owner(f"{key}{colon}{rest}")
        if owner is None:
            return None
        return len(start) + (len(items) if owner else max(0, len(items.rstrip()) - 1))

    def _is_wrapping(self, line: str) -> bool:
        """Blank the line and return True if it is a Markdown fence or a shell command that was pasted with the YAML."""
        heredoc = _HEREDOC.fullmatch(line)
        if heredoc:
            self.end = heredoc[1]
        is_wrapping = self.is_continued or heredoc is not None or line.rstrip() in (self.end or None, *_ENDS)
        self.is_continued = (self.is_continued or heredoc is not None) and line.endswith("\\")
        if is_wrapping or _FENCE.fullmatch(line):
            self._change(SHELL if is_wrapping else FENCE, "")
            return True
        return False

    def _unescaped(self, line: str) -> str:
        """Return a line with its HTML entities decoded."""
        if _ENTITY.search(line):
            self._note(ENTITY)
            return _ENTITY.sub(lambda found: _ENTITIES[found[1]], line)
        return line

    def _skip_block(self, parent: int) -> None:
        """Skip the lines of a block scalar, repairing only unusual spaces in its indentation."""
        indent = None
        while self.at < len(self.lines):
            line = self.lines[self.at]
            bare = line.lstrip(_WHITE)
            width = len(line) - len(bare)
            if bare and width <= parent:
                return
            if bare and indent is None:
                indent = width
            if self.only is None and indent is not None and _SPACE.search(line, 0, indent):
                self._put(_SPACE.sub(" ", line[:indent]) + line[indent:])
            self.at += 1

    def _white(self, white: str) -> str:
        """Replace unusual spaces with plain ones. Tabs are kept, since their width is unknown."""
        plain = _NOTHING.sub("", _SPACE.sub(" ", white))
        if plain != white:
            self._note(SPACE)
        return plain

    def _items(self, items: str) -> str:
        plain = re.sub(f"[{DASHES}]", "-", items)
        if plain != items:
            self._note(DASH)
        plain = self._white(plain)
        if "\t" in plain:
            self._note(TAB)
        return plain.replace("\t", " ")

    def _colon(self, colon: str) -> str:
        """Repair the colon after a key: return it as an ASCII colon, followed by plain white space."""
        if "：" in colon:
            self._note(SPACE)
            return ": "
        return self._white(colon).lstrip() if colon.strip(" \t") != ":" else colon

    def _end(self, rest: str) -> str:
        """Return the text after the key, without unusual spaces at its end or before a comment."""
        bare = rest.rstrip(_WHITE)
        plain = _BEFORE_COMMENT.sub(" ", bare) if "#" in bare else bare
        if plain != rest.rstrip(" \t"):
            self._note(SPACE)
        return plain

    def _value(self, rest: str, is_value: bool) -> str:
        """Return a YAML value, with quotes added if its first character requires them."""
        if not is_value or not rest or rest[0] not in "{\"'" + OPENING:
            return rest
        comment = _COMMENT.search(rest)
        shorter = rest[: comment.start()] if comment else rest
        for bare in (shorter.rstrip(), rest) if rest[0] == "{" else (rest, shorter.rstrip()):  # may drop a comment
            if bare.startswith("{{") and "}}" in bare:
                self._note(TEMPLATE)
                return _quoted(bare)
            if is_quoted_typographically(bare):
                self._note(QUOTES)
                return _quoted(bare[1:-1])
        return rest

    def _token(self, rest: str) -> str:
        """Return the value of `network_token`. If the token was broken across several lines, join the parts."""
        begin = rest.partition(" #")[0].rstrip()
        first = _TOKEN.fullmatch("" if _BLOCK.match(begin) else begin)
        if first is None:
            return self._value(rest, is_value=True)
        parts = [first[1]]
        last = self.at
        for number in range(self.at + 1, len(self.lines)):
            more = _TOKEN.fullmatch(self.lines[number])
            if more is None or more[0].strip() in (self.end or None, *_ENDS):
                break
            parts.append(more[1])
            last = number if more[0].strip(_WHITE) else last
        if last == self.at:
            return self._value(rest, is_value=True)
        self._note(TOKEN)
        self.lines[self.at + 1 : last + 1] = [""] * (last - self.at)
        return f'"{"".join(parts)}"'

    def _change(self, kind: str, line: str) -> None:
        self._note(kind)
        self._put(line)

    def _note(self, kind: str) -> None:
        if self.only is None or self.at + 1 in self.only:
            lines = self.changes.setdefault(kind, [])
            if not lines or lines[-1] != self.at + 1:
                lines.append(self.at + 1)

    def _put(self, line: str) -> None:
        if self.only is None or self.at + 1 in self.only:
            self.lines[self.at] = line


def _block_owner(text: str) -> str | None:
    """Return the key of the block scalar that starts on this line: "" for a list item, None if there is no scalar."""
    bare = text.partition(" #")[0].rstrip()
    found = _BLOCK.search(bare[-3:])
    if found is None:
        return None
    words = bare[: len(bare) - len(found[0])].split()[-3:]
    while words and words[-1][0] in "&!":
        words.pop()
    if words and not words[-1].endswith(":"):
        return None
    return words[-1] if words else ""


def _quoted(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"
