"""Reads YAML with libyaml, which PyYAML's wheels include."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import yaml
from yaml.composer import Composer
from yaml.cyaml import CBaseLoader, CSafeLoader


def load_yaml(text: str | bytes) -> Any:
    """Return the single document of a text, as `yaml.safe_load` does. Raises yaml.YAMLError."""
    return _load(yaml.load, text, CSafeLoader)


def load_yaml_documents(text: str | bytes) -> list[Any]:
    """Return all documents of a text, as `yaml.safe_load_all` does. Raises yaml.YAMLError."""
    documents: list[Any] = _load(lambda *given: list(yaml.load_all(*given)), text, CSafeLoader)
    return documents


def load_yaml_strings(text: str | bytes) -> Any:
    """Return the single document of a text, with every scalar as a string. Raises yaml.YAMLError."""
    return _load(yaml.load, text, CBaseLoader)


def yaml_events(text: str) -> Iterator[yaml.Event]:
    """Parse a YAML text and yield the parser's events. Raises yaml.YAMLError."""
    yield from yaml.parse(text, CSafeLoader)


def compose_documents(text: str, resolver: type[Any]) -> list[yaml.Node]:
    """Return all documents as nodes with the tags of `resolver`. Raises yaml.YAMLError, RecursionError."""
    # The composer in Python comes first, because the one in C overflows the stack on deep nesting.
    loader = type("Loader", (Composer, resolver, CBaseLoader), {"__init__": CBaseLoader.__init__})(text)
    Composer.__init__(loader)
    documents = []
    while loader.check_node():
        documents.append(loader.get_node())
    return documents


def _load(load: Any, text: str | bytes, loader: Any) -> Any:
    try:
        return load(text, loader)
    except RecursionError:
        raise yaml.YAMLError("the document is nested too deeply") from None
