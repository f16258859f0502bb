"""Reads YAML with libyaml where PyYAML was built with it, and otherwise with PyYAML's slower parser in Python.

pip builds PyYAML without libyaml on a platform that has no wheel, such as 32-bit ARM, unless libyaml's headers are
installed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import yaml
from yaml.scanner import Scanner, ScannerError

_LINE_BREAKS = "\r\n\x85\u2028\u2029"


class _CompatibleScanner(Scanner):
    """Makes PyYAML's Python parser act like libyaml: it reads inline tabs as spaces, and bad escapes as YAML errors."""

    def scan_to_next_token(self: Any) -> None:
        Scanner.scan_to_next_token(self)
        while self.peek() == "\t" and (self.flow_level or not self.allow_simple_key):
            self.forward()
            Scanner.scan_to_next_token(self)

    def scan_plain_spaces(self: Any, indent: int, start_mark: yaml.Mark) -> Any:
        length = 0
        while self.peek(length) in " \t":
            length += 1
        spaces = self.prefix(length)
        self.forward(length)
        if self.peek() in _LINE_BREAKS:
            return Scanner.scan_plain_spaces(self, indent, start_mark)
        return [spaces] if spaces else []

    def fetch_more_tokens(self: Any) -> None:
        try:
            Scanner.fetch_more_tokens(self)
        except (ValueError, OverflowError):
            raise ScannerError(None, None, "found an invalid character escape or number", self.get_mark()) from None

    def scan_flow_scalar(self, style: str) -> Any:
        token = super().scan_flow_scalar(style)
        token.value.encode()  # raises for an escaped surrogate, which no file or socket would accept later
        return token


class _PythonSafeLoader(_CompatibleScanner, yaml.SafeLoader):
    __init__ = yaml.SafeLoader.__init__


class _PythonTextLoader(_CompatibleScanner, yaml.BaseLoader):
    __init__ = yaml.BaseLoader.__init__


def load_yaml(text: str | bytes) -> Any:
    """Return the single document of a text, as `yaml.safe_load` does. Raises yaml.YAMLError."""
    return _load(yaml.load, text, _safe_loader())


def load_yaml_documents(text: str | bytes) -> list[Any]:
    """Return all documents of a text, as `yaml.safe_load_all` does. Raises yaml.YAMLError."""
    documents: list[Any] = _load(lambda *given: list(yaml.load_all(*given)), text, _safe_loader())
    return documents


def load_yaml_strings(text: str | bytes) -> Any:
    """Return the single document of a text, with every scalar as a string. Raises yaml.YAMLError."""
    return _load(yaml.load, text, getattr(yaml, "CBaseLoader", _PythonTextLoader))


def yaml_events(text: str) -> Iterator[yaml.Event]:
    """Parse a YAML text and yield the parser's events. Raises yaml.YAMLError."""
    yield from yaml.parse(text, _safe_loader())


def compose_first(text: str, resolver: type[Any]) -> tuple[yaml.Node | None, str]:
    """Return the first document as nodes with the tags of `resolver`, and the text after it. Raises yaml.YAMLError."""
    base = _PythonTextLoader  # libyaml's composer overflows the stack on deep nesting
    loader = type("Loader", (resolver, base), {"__init__": base.__init__})(text)
    if not loader.check_node():
        return None, ""
    return loader.get_node(), text[loader.peek_token().start_mark.index :]


def _safe_loader() -> Any:
    return getattr(yaml, "CSafeLoader", _PythonSafeLoader)


def _load(load: Any, text: str | bytes, loader: Any) -> Any:
    try:
        return load(text, loader)
    except RecursionError:
        raise yaml.YAMLError("the document is nested too deeply") from None
