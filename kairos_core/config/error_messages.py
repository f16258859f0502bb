"""Formats configuration errors: one plain sentence for each, with its file and line, and no pydantic jargon."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any

from pydantic import ValidationError

from kairos_core.config.introspection import Model, is_secret
from kairos_core.config.sections import CloudConfig
from kairos_core.errors import ConfigError
from kairos_core.yaml.composer import resolve
from kairos_core.yaml.tree import Mark, YamlNode, printable, show_key

MAX_PROBLEMS = 5
"""Maximum problems listed in one error. More would hide the first, which often causes the others."""

MAX_SHOWN = 40
"""Characters of a value shown in an error. Longer values are truncated, since they may be a misplaced token."""

_KEYS_AND_VALUES = "keys and values below it"

_EXPECTED: Mapping[str, str] = {
    "bool_type": "true or false",
    "bool_parsing": "true or false",
    "int_type": "a whole number",
    "int_parsing": "a whole number",
    "int_from_float": "a whole number",
    "float_type": "a number",
    "float_parsing": "a number",
    "string_type": "text",
    "string_sub_type": "text",
    "dict_type": _KEYS_AND_VALUES,
    "mapping_type": _KEYS_AND_VALUES,
    "dataclass_type": _KEYS_AND_VALUES,
    "model_type": _KEYS_AND_VALUES,
    "model_attributes_type": _KEYS_AND_VALUES,
    "tuple_type": "a list: lines that start with -",
    "list_type": "a list: lines that start with -",
    "set_type": "a list: lines that start with -",
    "ip_v4_address": "an IPv4 address such as 192.168.1.110",
    "ip_v6_address": "an IPv6 address such as fd00::110",
    "ip_v4_network": "an IPv4 network such as 10.1.0.0/24",
    "ip_v6_network": "an IPv6 network such as fd00::/64",
    "ip_any_address": "an IP address such as 192.168.1.110",
    "ip_any_network": "a network such as 10.1.0.0/24",
    "path_type": "the path of a file",
    "greater_than_equal": "{ge} or more",
    "greater_than": "more than {gt}",
    "less_than_equal": "{le} or less",
    "less_than": "less than {lt}",
    "literal_error": "{expected}",
    "enum": "{expected}",
    "string_too_short": "at least {min_length} characters",
    "string_too_long": "at most {max_length} characters",
    "too_short": "at least {min_length} items",
    "too_long": "at most {max_length} items",
}

_UNCOLONED = re.compile(r"[A-Za-z][\w-]{0,40}(:\S|\s*=|\s+\S)")

_BY_HOST = (".mirrors", ".configs")
"""The ends of the paths below which each key is the name of a registry."""

_ADVICE: Mapping[str, str] = {
    "p2p.network_token": " Copy it from another machine. Only for a new network, run: kairos generate-token"
}

_FORMS: Mapping[str, str] = {"p2p.proxy": "p2p: {proxy: {url: …}}"}
"""Blocks that people take for a single value, and the form that works."""


@dataclass(frozen=True, slots=True, order=True)
class Problem:
    """One configuration error: its position, its dotted path, and the text that follows the path."""

    mark: Mark
    path: str
    what: str

    def __str__(self) -> str:
        return f"{self.mark}: {self.path}{self.what}"


def raise_any(problems: Iterable[Problem]) -> None:
    """Raise one ConfigError that lists the first few configuration errors, one per line, in file order."""
    first: dict[tuple[Mark, str], Problem] = {}
    for problem in problems:
        first.setdefault((problem.mark, problem.path), problem)
    found = sorted(first.values())
    if not found:
        return
    lines = [printable(str(problem)) for problem in found[:MAX_PROBLEMS]]
    if len(found) > MAX_PROBLEMS:
        lines.append(f"and {len(found) - MAX_PROBLEMS} more")
    raise ConfigError("\n".join(lines))


def dotted(path: Sequence[str | int]) -> str:
    """Format a path as people write it: `p2p.peers[1]`."""
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f"[{part}]"
        else:
            text += "." + show_key(part, is_host=text.endswith(_BY_HOST))
    return text.removeprefix(".")


def unknown_key(node: YamlNode, path: Sequence[str], known: Iterable[str]) -> Problem:
    """Return the error for an unknown configuration key. It suggests the key that the user probably meant."""
    close = nearest(path[-1], known)
    inside = dotted(path[:-1])
    advice = f"did you mean {close}?" if close else f"{inside} accepts {', '.join(sorted(known)) or 'no keys'}."
    return Problem(node.mark, dotted(path), f" is an unknown key; {advice}")


def nearest(word: str, known: Iterable[str]) -> str | None:
    """Return the known key that is most similar to a misspelled word. Case, `-` and `_` are ignored."""
    plain = {_plain(key): key for key in known}
    close = get_close_matches(_plain(word), plain, 1, 0.7)
    return plain[close[0]] if close else None


def _plain(word: str) -> str:
    return word[:80].lower().replace("-", "").replace("_", "")


def from_validation(
    error: ValidationError, root: YamlNode, model: Model, prefix: tuple[str, ...] = ()
) -> list[Problem]:
    """Convert a pydantic error to configuration errors. `root` is the YAML tree; `prefix` is the model's path."""
    problems = []
    for detail in error.errors(include_url=False, include_input=False):
        path = _existing(root, prefix, detail["loc"])
        secret = _is_secret(model, path, prefix)
        problems.append(Problem(mark_of(root, path), dotted(path), _sentence(detail, root.at(path), path, secret)))
    return problems


def _is_secret(model: Model, path: tuple[str | int, ...], prefix: tuple[str, ...]) -> bool:
    """Return True if error messages must hide a value, because its setting is secret or its key is unknown."""
    answers = (is_secret(model, path[len(prefix) :]), is_secret(CloudConfig, path))
    return True in answers or False not in answers


def _existing(root: YamlNode, prefix: tuple[str, ...], loc: Sequence[str | int]) -> tuple[str | int, ...]:
    """Return a pydantic error's path without the union type names. The last key stays, even if the file lacks it."""
    path: tuple[str | int, ...] = prefix
    for part in loc:
        if root.at((*path, part)) is None:
            parent = root.at(path)
            is_key = parent is not None and isinstance(parent.value, dict)
            return (*path, part) if is_key or parent is None else path
        path = (*path, part)
    return path


def mark_of(root: YamlNode, path: tuple[str | int, ...]) -> Mark:
    """Return the file position of the value at a path. For a missing value, use its nearest parent's position."""
    for length in range(len(path), 0, -1):
        node = root.at(path[:length])
        if node is not None:
            return node.mark
    return root.mark


def _sentence(detail: Any, node: YamlNode | None, path: Sequence[str | int], secret: bool) -> str:
    kind = detail["type"]
    context = detail.get("ctx", {})
    if kind == "missing" or (node is None and kind != "value_error"):
        return f" is missing.{_ADVICE.get(dotted(path), '')}"
    if kind == "value_error":
        return f": {_sentence_end(_shortened(detail['msg'].removeprefix('Value error, '), node, secret))}"
    template = _EXPECTED.get(kind)
    if template is None:
        return f": {_shown(node, secret)}: {_shortened(detail['msg'], node, secret)}"
    if template == _KEYS_AND_VALUES and dotted(path) in _FORMS:
        return f": {_shown(node, secret)}, expected {template}. Write it as {_FORMS[dotted(path)]}"
    if template == _KEYS_AND_VALUES and node is not None and _UNCOLONED.match(node.text or ""):
        return f": {_shown(node, secret)}, expected {template}. Is a colon missing, or the space after it?"
    # The value is a string only because it is quoted, like "yes" or "2".
    quoted = node is not None and isinstance(node.value, str) and resolve(node.value) != node.value
    bare = ", without quotes" if quoted else ""
    return f": {_shown(node, secret)}, expected {template.format(**context)}{bare}."


def _sentence_end(message: str) -> str:
    return message if message.endswith((".", "?", "generate-token")) else message + "."


def _may_have_login(text: str) -> bool:
    """Return True for text such as `user:password@host` or `nats://token@host`."""
    return ":" in text.rpartition("@")[0]


def _shortened(message: str, node: YamlNode | None, secret: bool) -> str:
    """Mask or truncate the value in a validator's message if it is secret or long."""
    text = node.text if node is not None else None
    secret = secret or _may_have_login(text or "")
    if text and (secret or len(text) > MAX_SHOWN):
        short = "…" if secret else text[:MAX_SHOWN] + "…"
        message = message.replace(repr(text), repr(short)).replace(text, short)
    return message if len(message) <= 400 else message[:399] + "…"


def _shown(node: YamlNode | None, secret: bool) -> str:
    """Describe a value for an error message: quote a scalar unless it is secret, and name the type of other values."""
    if node is None or node.value is None:
        return "the value is empty"
    if isinstance(node.value, (dict, list)):
        return "the value is a list" if isinstance(node.value, list) else "the value is a mapping"
    kind = {bool: "true or false", int: "a number", float: "a number"}.get(type(node.value), "text")
    text = node.text or ""
    is_pasted_file = "\n" in text.strip()  # such as registries.yaml, with its passwords
    if secret or is_pasted_file or _may_have_login(text):
        return f"the value is {kind}"
    shown = text if len(text) <= MAX_SHOWN else text[:MAX_SHOWN] + "…"
    return f"{shown!r} is {kind}"
