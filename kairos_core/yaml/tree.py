"""The tree of a cloud-config with line numbers, and functions to edit and merge trees."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

type Scalar = "str | int | float | bool | None"
type Path = tuple[str, ...]

_KEY = re.compile(r"[A-Za-z0-9_.<-]{1,40}")
_DOMAIN = re.compile(r"([a-z0-9-]{1,63}\.){1,8}([a-z]{2,20}|[0-9]{1,3})(:[0-9]{1,5})?")
_HOST = re.compile(r"([A-Za-z0-9_.*-]{1,100}|\[[0-9A-Fa-f:]{2,39}\])(:[0-9]{1,5})?(/[A-Za-z0-9_./*-]{0,100})?")


@dataclass(frozen=True, slots=True, order=True)
class Mark:
    """The position of a value: its file's index in merge order, the file name, and the line (from 1)."""

    order: int
    file: str
    line: int

    def __str__(self) -> str:
        return f"{printable(self.file)}, line {self.line}"


@dataclass(frozen=True, slots=True, eq=False)
class YamlNode:
    """A YAML value with its line number. `text` is a scalar's original spelling, or None for a list or mapping.

    `remark` describes a repair of the value, such as replacing typographic quotes. Values may be secrets, so the repr
    omits them.
    """

    value: dict[str, YamlNode] | list[YamlNode] | Scalar = field(repr=False)
    mark: Mark
    text: str | None = field(default=None, repr=False)
    weight: int = field(default=1, repr=False)
    depth: int = field(default=1, repr=False)
    remark: str = ""
    characters: int = field(default=0, repr=False)  # of all keys and values, with aliases expanded

    @property
    def children(self) -> dict[str, YamlNode]:
        """The keys and values of a mapping; empty for anything else."""
        return self.value if isinstance(self.value, dict) else {}

    def plain(self) -> Any:
        """Return the value as dicts, lists and scalars."""
        if isinstance(self.value, dict):
            return {key: child.plain() for key, child in self.value.items()}
        if isinstance(self.value, list):
            return [child.plain() for child in self.value]
        return self.value

    def at(self, path: tuple[str | int, ...]) -> YamlNode | None:
        """Return the node under a path of keys and list positions, None where there is none."""
        node: YamlNode | None = self
        for part in path:
            if node is None:
                return None
            if isinstance(node.value, list):
                node = node.value[part] if isinstance(part, int) and part < len(node.value) else None
            else:
                node = node.children.get(str(part))
        return node


def leaves(node: YamlNode, path: Path = ()) -> Iterator[tuple[Path, YamlNode]]:
    """Yield the leaves of a tree of mappings: scalars, lists and empty mappings, each with its path."""
    if not node.children:
        yield path, node
    for key, child in node.children.items():
        yield from leaves(child, (*path, key))


def with_node(node: YamlNode, path: Path, value: YamlNode) -> YamlNode:
    """Return a tree with the value at a path set or replaced. Missing parent mappings are created."""
    if not path:
        return value
    child = node.children.get(path[0])
    if child is None or child.value is None:
        child = YamlNode({}, value.mark)
    elif len(path) > 1 and not isinstance(child.value, dict):
        return node  # of the wrong type; it is reported where its block is checked
    return _changed(node, lambda keys: {**keys, path[0]: with_node(child, path[1:], value)})


def without_node(node: YamlNode, path: Path) -> YamlNode:
    """Return a tree without the node at a path."""
    child = node.children.get(path[0])
    if child is None:
        return node
    if len(path) == 1:
        return _changed(node, lambda keys: {key: kept for key, kept in keys.items() if key != path[0]})
    return _changed(node, lambda keys: {**keys, path[0]: without_node(child, path[1:])})


def _changed(node: YamlNode, change: Callable[[dict[str, YamlNode]], dict[str, YamlNode]]) -> YamlNode:
    return replace(node, value=change(node.children), text=None)


def merge(earlier: YamlNode, later: YamlNode) -> YamlNode:
    """Merge a later file over an earlier one: mappings merge, lists are combined, and later scalars win.

    A key without a value (`key:`) counts as not written, so the value of the earlier file stays.
    """
    if later.value is None:
        return earlier
    if isinstance(earlier.value, list) and isinstance(later.value, list):
        return YamlNode([*earlier.value, *_new_items(earlier.value, later.value)], later.mark)
    if not (isinstance(earlier.value, dict) and isinstance(later.value, dict)):
        return later
    merged = dict(earlier.value)
    for key, node in later.value.items():
        merged[key] = merge(merged[key], node) if key in merged else node
    return YamlNode(merged, later.mark)


def _new_items(earlier: list[YamlNode], later: list[YamlNode]) -> Iterator[YamlNode]:
    """Yield the items that a later file adds to a YAML list: all mappings, and scalars that the list lacks."""
    there = {_identity(unit) for unit in _units(earlier)}
    for unit in _units(later):
        if unit[0].text is None or _identity(unit) not in there:
            yield from unit


def _units(items: list[YamlNode]) -> Iterator[list[YamlNode]]:
    """Yield the items of a list. A flag and its value (`--disable`, `traefik`) are yielded together."""
    position = 0
    while position < len(items):
        flag = items[position].text or ""
        value = items[position + 1 : position + 2]
        has_value = re.fullmatch(r"-[^\s=]+", flag) and value and value[0].text and not value[0].text.startswith("-")
        length = 2 if has_value else 1
        yield items[position : position + length]
        position += length


def _identity(unit: list[YamlNode]) -> tuple[tuple[type, str | None], ...]:
    return tuple((type(node.value), node.text) for node in unit)


def show_key(key: str, *, is_host: bool = False) -> str:
    """Format a key for an error message. Text that does not look like a key is hidden, because it may be a secret.

    `password:1234` lacks a space. So a name with a port needs a domain, unless `is_host` says that it names a server.
    """
    if _KEY.fullmatch(key) or _DOMAIN.fullmatch(key) or (is_host and _HOST.fullmatch(key)):
        return key
    return f"(of {len(key)} characters)"


def nested_form(path: Sequence[str]) -> str:
    """Format a setting as one line of YAML: `p2p: {apps: {private: …}}`. Its value may be a secret, and is left out."""
    return ": {".join(map(show_key, path)) + ": …" + "}" * (len(path) - 1)


def printable(text: str) -> str:
    """Return a text that is safe to print, with terminal control characters escaped."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
