"""Builds a tree of nodes from the text of a YAML file.

The tree is built from PyYAML's events, to keep what a plain load loses: line numbers, duplicate keys, and each scalar's
original spelling. Scalars are resolved as in the Go tools that share these files: `on` and `yes` are booleans where one
is expected, but keys and dates are always strings, and `12:30:45` is not a base-60 number.

The limits below bound time and memory for any input.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from math import isfinite

import yaml

from kairos_core.errors import ConfigError
from kairos_core.yaml.characters import DASHES, HYPHENS, SPACES, ZERO_WIDTH, is_quoted_typographically
from kairos_core.yaml.encoding import MAX_TEXT
from kairos_core.yaml.parsers import yaml_events
from kairos_core.yaml.syntax_errors import forbidden_character, syntax_error
from kairos_core.yaml.tree import Mark, Scalar, YamlNode, show_key

MAX_DEPTH = 32
"""Levels of nesting, aliases expanded; real files have six. Bounds every recursion over the tree."""

_TOO_DEEP = f"the file is nested deeper than {MAX_DEPTH} levels. Reduce the nesting."

MAX_NODES = 100_000
"""Maximum values per file, with aliases expanded. Prevents the "billion laughs" attack of nested aliases."""

MAX_CHARACTERS = 4 * MAX_TEXT
"""Maximum characters that the aliases of one file repeat. Stops many aliases of one long text."""

TYPOGRAPHIC_QUOTES = "typographic quotes are read as straight quotes"
CHANGED_KEY = "the key has a typographic dash or an escaped underscore, which is read as - or _"
READ_AS_TAG = "a word that starts with ! is read as a YAML tag, and is left out of the value"
READ_AS_ANCHOR = "a word that starts with & is read as a YAML anchor, and is left out of the value"

_SUSPECT = re.compile(
    rf"^[{SPACES}{ZERO_WIDTH}]|[{SPACES}{ZERO_WIDTH}]\Z|^[{DASHES}][ {SPACES}]|^[\w.-]{{1,100}}+[{SPACES}]*+[:：](?! )"
    rf"|(?<![{SPACES}])[{SPACES}]++# "
)
"""Matches unquoted text that was probably meant as syntax: indentation, a key, a list item or a comment."""

_BOOL = {
    spelling: value
    for word, value in (
        ("yes", True),
        ("on", True),
        ("true", True),
        ("no", False),
        ("off", False),
        ("false", False),
    )
    for spelling in (word, word.capitalize(), word.upper())
}
_NULL = frozenset(("", "~", "null", "Null", "NULL"))
_INT = re.compile(r"[-+]?(0x[0-9a-fA-F]{1,15}|0o?[0-7]{1,18}|0b[01]{1,60}|0|[1-9][0-9_]{0,17})")
_FLOAT = re.compile(r"[-+]?([0-9]{1,40}\.[0-9]{0,40}|\.[0-9]{1,40}|[0-9]{1,40}(?=[eE]))([eE][-+]?[0-9]{1,3})?")
_RESOLVED_TAGS = frozenset(f"tag:yaml.org,2002:{kind}" for kind in ("bool", "float", "int", "null"))
_STANDARD_TAGS = _RESOLVED_TAGS | {"!", *(f"tag:yaml.org,2002:{kind}" for kind in ("binary", "str", "timestamp"))}


@dataclass(frozen=True, slots=True)
class Composed:
    """The parsed tree of a YAML file, and the lines that are valid YAML but probably a mistake."""

    root: YamlNode
    suspects: frozenset[int]


def compose(name: str, text: str, order: int = 0) -> Composed:
    """Parse one YAML file; an empty file gives an empty mapping. Raises ConfigError with the file name and line."""
    if len(text) > MAX_TEXT:
        raise ConfigError(
            f"{name}: the file has {len(text)} characters, more than {MAX_TEXT}. "
            "Is it a cloud-config? Use another file, or split it."
        )
    composer = _Composer(name, order)
    try:
        for event in yaml_events(text):
            composer.receive(event)
    except yaml.MarkedYAMLError as error:
        raise ConfigError(syntax_error(name, error, text, _TOO_DEEP)) from None
    except yaml.YAMLError, UnicodeError:
        raise ConfigError(forbidden_character(name, text)) from None
    root = composer.root
    suspects = frozenset(composer.suspects)
    if root is None or (root.text is not None and root.value is None):
        return Composed(YamlNode({}, Mark(order, name, 1)), suspects)
    if not isinstance(root.value, dict):
        kind = "a list" if isinstance(root.value, list) else "a single value"
        raise ConfigError(
            f"{root.mark}: the file holds {kind}, expected a cloud-config: a YAML mapping such as `p2p:` with "
            '`network_token: "…"` below it.'
        )
    return Composed(root, suspects)


@dataclass(slots=True)
class _Frame:
    """A YAML list or mapping that the parser has started but not finished yet."""

    mark: Mark
    anchor: str | None
    mapping: bool
    items: list[YamlNode] = field(default_factory=list)
    keys: dict[str, YamlNode] = field(default_factory=dict)
    pending: str | None = None
    pending_mark: Mark | None = None
    pending_remark: str = ""

    def add(self, key: str, node: YamlNode) -> None:
        """Add a key to the mapping. A key may be repeated with the same value, as when a script appends a line."""
        first = self.keys.setdefault(key, node)
        if not _is_same(first, node):
            raise ConfigError(
                f"{node.mark}: the key {show_key(key)} is written twice, first on line {first.mark.line}. "
                + _advice_for_two(first, node)
            )

    def close(self) -> YamlNode:
        for base in _bases(self.keys.pop("<<", None)):
            for key, node in base.children.items():
                self.keys.setdefault(key, node)
        value: dict[str, YamlNode] | list[YamlNode] = self.keys if self.mapping else self.items
        children = self.keys.values() if self.mapping else self.items
        weight = 1 + sum(child.weight for child in children)
        depth = 1 + max((child.depth for child in children), default=0)
        characters = sum(map(len, self.keys)) + sum(child.characters for child in children)
        return YamlNode(value, self.mark, None, weight, depth, characters=characters)


def _advice_for_two(first: YamlNode, second: YamlNode) -> str:
    if first.children and second.children:
        return "Move its keys into the first block."
    if isinstance(first.value, list) and isinstance(second.value, list):
        return "Move its items into the first list."
    return "The values differ, so remove one."


def _bases(merged: YamlNode | None) -> Iterator[YamlNode]:
    """Yield the mappings that the merge key `<<` names."""
    if merged is None:
        return
    bases = merged.value if isinstance(merged.value, list) else [merged]
    for base in bases:
        if not isinstance(base.value, dict):
            raise ConfigError(f"{base.mark}: the merge key << requires a mapping, or a list of mappings.")
        yield base


def _is_same(first: YamlNode, second: YamlNode) -> bool:
    """Return True if two values mean the same. The order of a mapping's keys does not matter."""
    if first is second:
        return True
    if isinstance(first.value, dict) and isinstance(second.value, dict):
        has_same_keys = first.value.keys() == second.value.keys()
        return has_same_keys and all(_is_same(child, second.children[key]) for key, child in first.value.items())
    if isinstance(first.value, list) and isinstance(second.value, list):
        return len(first.value) == len(second.value) and all(map(_is_same, first.value, second.value, strict=True))
    if type(first.value) is not type(second.value):  # for Python, true equals 1
        return False
    if type(first.value) in (int, float):  # a text setting keeps the spelling, so 1.10 is not 1.1
        return first.text == second.text
    return first.value == second.value


class _Composer:
    """Builds a tree from parser events. It uses an explicit stack, so no input can exceed the recursion limit."""

    def __init__(self, name: str, order: int) -> None:
        self.root: YamlNode | None = None
        self.suspects: set[int] = set()
        self._name = name
        self._order = order
        self._stack: list[_Frame] = []
        self._anchors: dict[str, YamlNode] = {}
        self._nodes = 0
        self._repeated = 0  # characters
        self._second: Mark | None = None  # where another document starts

    def receive(self, event: yaml.Event) -> None:
        mark = Mark(self._order, self._name, _line(event))
        if self._second is not None:
            self._refuse_second(event, self._second)
            return
        if isinstance(event, yaml.ScalarEvent):
            self._count(mark, 1, 1)
            self._scalar(event, mark)
        elif isinstance(event, (yaml.MappingStartEvent, yaml.SequenceStartEvent)):
            self._count(mark, 1, 1)
            self._refuse_as_key(mark)
            self._stack.append(_Frame(mark, event.anchor, isinstance(event, yaml.MappingStartEvent)))
        elif isinstance(event, (yaml.MappingEndEvent, yaml.SequenceEndEvent)):
            frame = self._stack.pop()
            self._place(frame.close(), frame.anchor)
        elif isinstance(event, yaml.AliasEvent):
            self._alias(event, mark)
        elif isinstance(event, yaml.DocumentStartEvent) and self.root is not None:
            self._second = mark

    def _refuse_second(self, event: yaml.Event, mark: Mark) -> None:
        """Reject a second YAML document in the file. An empty one, after a final `---`, is allowed."""
        is_empty = isinstance(event, yaml.ScalarEvent) and event.value == ""
        if isinstance(event, yaml.NodeEvent) and not is_empty:
            raise ConfigError(
                f"{mark}: a second YAML document starts here (---), expected one in a file. "
                "Move it to a separate file; files are merged in the order of their names."
            )

    def _scalar(self, event: yaml.ScalarEvent, mark: Mark) -> None:
        text = event.value
        remark = ""
        if not event.style and not text.isascii():  # unquoted non-ASCII text may come from an editor
            if _SUSPECT.search(text):
                self.suspects.update(range(mark.line, (event.end_mark.line if event.end_mark else mark.line) + 2))
            if is_quoted_typographically(text):
                text = text[1:-1]
                remark = TYPOGRAPHIC_QUOTES
        if self._awaits_key:
            plain = text.translate(HYPHENS).replace("\\_", "_") if not event.style else text
            if plain != text and plain.isascii():  # k3s‑agent with a non-breaking hyphen, or network\_token
                text = plain
                remark = CHANGED_KEY
            self._key(text, mark, remark)
            return
        unquoted = not remark and (event.implicit[0] or event.tag in _RESOLVED_TAGS)
        remark = remark or _lost_start(event)
        value = resolve(text) if unquoted else text
        self._place(YamlNode(value, mark, text, remark=remark, characters=len(text)), event.anchor)

    @property
    def _awaits_key(self) -> bool:
        return bool(self._stack) and self._stack[-1].mapping and self._stack[-1].pending is None

    def _key(self, key: str, mark: Mark, remark: str = "") -> None:
        frame = self._stack[-1]
        frame.pending = key
        frame.pending_mark = mark
        frame.pending_remark = remark

    def _alias(self, event: yaml.AliasEvent, mark: Mark) -> None:
        node = self._anchors.get(event.anchor or "")
        if node is None:
            raise ConfigError(
                f"{mark}: an alias (*name) is used before or inside its anchor (&name). "
                "Write the anchor first, or put text that starts with * in quotes."
            )
        self._count(mark, node.weight, node.depth)
        self._repeated += node.characters
        if self._repeated > MAX_CHARACTERS:
            raise ConfigError(f"{mark}: the aliases repeat more than {MAX_CHARACTERS} characters. Use fewer aliases.")
        if self._awaits_key and node.text is not None:
            self._key(node.text, mark)
            return
        self._refuse_as_key(mark)
        # Errors should name the line of the alias, not of the anchor. The content is shared.
        self._place(replace(node, mark=mark, remark=""), None)

    def _refuse_as_key(self, mark: Mark) -> None:
        if self._awaits_key:
            raise ConfigError(f"{mark}: a list or a mapping is used as a key, expected a word and a colon.")

    def _place(self, node: YamlNode, anchor: str | None) -> None:
        if anchor is not None:
            self._anchors[anchor] = node
        if not self._stack:
            self.root = node
            return
        frame = self._stack[-1]
        if not frame.mapping:
            frame.items.append(node)
        elif frame.pending is not None:
            # An error names the line of the key: a mapping's own mark is that of its first key, a line below.
            remark = node.remark or frame.pending_remark
            frame.add(frame.pending, replace(node, mark=frame.pending_mark or node.mark, remark=remark))
            frame.pending = None

    def _count(self, mark: Mark, weight: int, depth: int) -> None:
        self._nodes += weight
        if self._nodes > MAX_NODES:
            raise ConfigError(
                f"{mark}: the file has more than {MAX_NODES} values, with aliases expanded. "
                "Shorten it, or use fewer aliases."
            )
        if len(self._stack) + depth > MAX_DEPTH:
            raise ConfigError(f"{mark}: {_TOO_DEEP}")


def _lost_start(event: yaml.ScalarEvent) -> str:
    """Return a remark if a value such as the password `!Kx82mq` or `&Kx82mq` was taken for YAML's syntax."""
    is_empty = not event.value and not event.style
    if event.tag is not None and (is_empty or event.tag not in _STANDARD_TAGS):
        return READ_AS_TAG
    return READ_AS_ANCHOR if event.anchor is not None and is_empty else ""


def _line(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1


def resolve(text: str) -> Scalar:
    """Return the value of an unquoted word: null, a boolean, a number, or the word itself."""
    if text in _NULL:
        return None
    if text in _BOOL:
        return _BOOL[text]
    if _INT.fullmatch(text):
        return _whole_number(text.replace("_", ""))
    if _FLOAT.fullmatch(text) and isfinite(number := float(text)):
        return number
    return text


def _whole_number(text: str) -> int:
    sign = -1 if text[0] == "-" else 1
    digits = text.lstrip("+-")
    octal = re.fullmatch(r"0[0-7]+", digits)  # 0755, as YAML 1.1 and C write it
    return sign * (int(digits, 8) if octal else int(digits, 0))
