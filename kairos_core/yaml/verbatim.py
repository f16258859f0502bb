"""Reads and writes YAML that is meant for another program, without changing what that program reads. No I/O.

Parsers disagree on unquoted words. PyYAML alone would write `012345` back as 5349 and `NO` as false, and it would drop
the quotes of `"1e3"`, which Go then reads as 1000. So such a word keeps its spelling here, and such a text its quotes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Self

import yaml

from kairos_core.yaml.composer import MAX_NODES
from kairos_core.yaml.go_scalars import go_scalar
from kairos_core.yaml.parsers import yaml_events

_TAGS = "tag:yaml.org,2002:"
_TEXT = f"{_TAGS}str"
_AMBIGUOUS = "!ambiguous"

_LIKE_A_NUMBER_OR_DATE = re.compile(
    r"[-+]?(0[bBoOxX][-+]?[0-9a-fA-F_]+|\.?[0-9][0-9_]*(\.[0-9_]*)?([eE][-+]?[0-9_]+)?)$"
    r"|[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([Tt ] *[0-9]{1,2}:[0-9]{1,2}:[0-9][-+:.,0-9Z]*)?$"
)
"""Covers the versions of go-yaml that read more words as numbers or dates than `go_scalar` does."""

_RAW_ONLY_IN_JSON = re.compile(r"[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
"""The characters that YAML refuses, or reads as line breaks."""


class _Word(str):
    """A scalar whose type depends on the parser: it has no quotes, or it has a `tag`."""

    tag: str | None

    def __new__(cls, text: str, tag: str | None = None) -> Self:
        word = super().__new__(cls, text)
        word.tag = tag
        return word


class _Resolver(yaml.resolver.Resolver):
    """Takes an unquoted word for text only if PyYAML and Go both do."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> str:
        tag: str = super().resolve(kind, value, implicit)
        if tag == _TEXT and implicit[0] and (go_scalar(value) != value or _LIKE_A_NUMBER_OR_DATE.match(value)):
            return _AMBIGUOUS
        return tag

    def tag_without_quotes(self, text: str) -> str:
        return self.resolve(yaml.ScalarNode, text, (True, False))


class _Dumper(_Resolver, yaml.SafeDumper):
    __init__ = yaml.SafeDumper.__init__

    def ignore_aliases(self, data: Any) -> bool:
        return True  # repeated values are easier to read in full

    def represent_word(self, word: _Word) -> yaml.Node:
        if word.tag:
            return yaml.ScalarNode(word.tag, str(word), style='"')  # with quotes, PyYAML never omits the tag
        return yaml.ScalarNode(self.tag_without_quotes(word), str(word))


_Dumper.add_representer(_Word, _Dumper.represent_word)


def load_verbatim(text: str) -> Any:
    """Return the single document of a text as dicts, lists, strings and None. Raises yaml.YAMLError.

    A number, a boolean or a date is a string with its spelling, which `dump_yaml` writes as it was, and `as_go_reads`
    converts. Aliases and merge keys are expanded into copies, so an edit changes only one place. Comments are lost.
    """
    try:
        documents = list(_Reader(text).documents())
    except RecursionError:
        raise yaml.YAMLError("the document is nested too deeply") from None
    if any(each is not None for each in documents[1:]):
        raise yaml.YAMLError("expected a single document")
    return documents[0] if documents else None


def as_go_reads(value: Any) -> Any:
    """Return a value from `load_verbatim` with the numbers and booleans that go-yaml v2 finds in it. Keys stay text."""
    if isinstance(value, dict):
        return {str(key): as_go_reads(each) for key, each in value.items()}
    if isinstance(value, list):
        return [as_go_reads(each) for each in value]
    if not isinstance(value, _Word):
        return value
    is_resolved = value.tag in (None, f"{_TAGS}bool", f"{_TAGS}int", f"{_TAGS}float", f"{_TAGS}null")
    return go_scalar(str(value)) if is_resolved else str(value)


def dump_yaml(*documents: Any, width: int = 80, allow_unicode: bool = False) -> str:
    """Return documents as YAML, with their keys in the given order. Text gets quotes if any parser could misread it."""
    return yaml.dump_all(documents, Dumper=_Dumper, sort_keys=False, width=width, allow_unicode=allow_unicode)


def dump_line(value: Any) -> str:
    """Return a value of JSON's types as one line of YAML. `json.dumps` alone writes escapes that YAML lacks."""
    return _RAW_ONLY_IN_JSON.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(value, ensure_ascii=False))


class _Reader:
    """Builds values from the parser's events. Its methods raise yaml.YAMLError, which never quotes a value."""

    def __init__(self, text: str) -> None:
        self._events = yaml_events(text)
        self._resolver = _Resolver()
        self._anchors: dict[str, Any] = {}
        self._copies = 0

    def documents(self) -> Iterator[Any]:
        for event in self._events:
            if isinstance(event, yaml.NodeEvent):
                yield self._value(event)

    def _value(self, event: Any) -> Any:
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise yaml.YAMLError("an alias is used before or inside its anchor")
            return self._copy(self._anchors[event.anchor])
        value: Any
        if isinstance(event, yaml.ScalarEvent):
            value = self._scalar(event)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = list(self._items())
        else:
            value = _mapping(list(self._items()))
        if event.anchor:
            self._anchors[event.anchor] = value
        return value

    def _items(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield self._value(event)

    def _scalar(self, event: yaml.ScalarEvent) -> str | None:
        text = event.value
        if event.tag not in (None, "!", _TEXT):
            return None if event.tag == f"{_TAGS}null" else _Word(text, event.tag)
        if event.style or event.tag or not text.isprintable():
            return text
        tag = self._resolver.tag_without_quotes(text)
        if tag == f"{_TAGS}null":
            return None
        return text if tag == _TEXT else _Word(text)

    def _copy(self, value: Any) -> Any:
        self._copies += 1
        if self._copies > MAX_NODES:
            raise yaml.YAMLError(f"the aliases stand for more than {MAX_NODES} values")
        if isinstance(value, dict):
            return {key: self._copy(each) for key, each in value.items()}
        return [self._copy(each) for each in value] if isinstance(value, list) else value


def _mapping(items: list[Any]) -> dict[Any, Any]:
    """Pair keys with values. Own keys win over merged ones, and earlier bases over later ones."""
    own = {}
    bases = []
    for key, value in zip(items[::2], items[1::2], strict=True):
        if isinstance(key, dict | list):
            raise yaml.YAMLError("a list or a mapping is used as a key")
        if isinstance(key, _Word) and key == "<<":
            bases += value if isinstance(value, list) else [value]
        else:
            own[key] = value
    for base in bases:
        if not isinstance(base, dict):
            raise yaml.YAMLError("the merge key << requires a mapping, or a list of mappings")
        for key, value in base.items():
            own.setdefault(key, value)
    return own
