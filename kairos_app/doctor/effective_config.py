"""Computes the effective settings of this machine, with the file and line that sets each."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Any

from kairos_core.config import Config, parse_config
from kairos_core.config.database_url import is_sql, problem_of
from kairos_core.config.parse import rewritten
from kairos_core.errors import PluginError
from kairos_core.host.redaction import REDACTION, redacted
from kairos_core.settings import SecretStr, Settings, settings_fields
from kairos_core.yaml.tree import Mark, YamlNode

if TYPE_CHECKING:
    from kairos_core.config.introspection import Model

_FLAG = re.compile(r"--?[A-Za-z][\w-]*")
_NO_BLOCKS = ("settings", "warnings", "paths", "unchecked", "mistakes")


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting with its JSON value (`***` for a secret). `mark` is its file and line; None for a default."""

    path: str
    value: Any = field(repr=False)
    mark: Mark | None


def effective_settings(
    documents: Sequence[tuple[str, str]], sections: Mapping[str, Model], *, config: Config | None = None
) -> tuple[list[Setting], tuple[str, ...]]:
    """Return all settings of cloud-config files, including the defaults, and the warnings.

    Pass `config` if the files are parsed already. Raises ConfigError.
    """
    config = config or parse_config(documents, sections)
    root = rewritten(documents, sections).root
    blocks: list[tuple[tuple[str, ...], Any]] = [
        ((name,), value) for name, value, _ in _members(config) if name not in _NO_BLOCKS
    ]
    blocks += [
        (tuple(section.split(".")), value)
        for section, value in config.settings.items()
        if not isinstance(value, PluginError)
    ]
    found: dict[str, Setting] = {}
    for path, value in blocks:
        for setting in _settings(path, value, root.at(path), is_shown=True):
            known = found.get(setting.path)
            # The core and a plugin may both read a key. Prefer the one that has a default or marks it as secret.
            if known is None or known.value is None or setting.value == REDACTION:
                found[setting.path] = setting
    order = {name: number for number, (name, _, _) in enumerate(_members(config))}
    settings = sorted(found.values(), key=lambda setting: order.get(setting.path.partition(".")[0], len(order)))
    return settings, config.warnings


def _settings(path: tuple[str, ...], value: Any, node: YamlNode | None, *, is_shown: bool) -> Iterator[Setting]:
    """Recursively yield every scalar setting inside a value. `node` is the YAML node of that value."""
    mark = node.mark if node is not None and node.value is not None else None
    name = ".".join(path)
    members = _members(value)
    if members:
        for key, member, is_member_shown in members:
            below = node.children.get(key) if node is not None else None
            yield from _settings((*path, key), member, below, is_shown=is_shown and is_member_shown)
    elif isinstance(value, Mapping) and value:
        for key, member in value.items():
            below = node.children.get(key) if node is not None else None
            found = list(_settings((*path, key), member, below or node, is_shown=is_shown))
            if below is not None and all(each.mark is None for each in found):  # its name alone is a setting
                yield Setting(f"{name}.{key}", {}, below.mark)
            yield from found
    elif isinstance(value, tuple | list) and value:
        items = node.value if node is not None and isinstance(node.value, list) else []
        shown = _arguments(value) if path[-1] == "args" else [_shown(name, item, is_shown=is_shown) for item in value]
        for number, item in enumerate(shown):
            yield Setting(f"{name}[{number}]", item, items[number].mark if number < len(items) else mark)
    else:
        yield Setting(name, _shown(name, value, is_shown=is_shown), mark)


def _members(value: Any) -> list[tuple[str, Any, bool]]:
    """Return a tuple for each field of a settings object: its key, its value, and whether the value may be shown."""
    if isinstance(value, Settings):
        return [(each.metadata.get("alias", each.name), getattr(value, each.name), each.repr)
                for each in settings_fields(type(value))]  # fmt: skip
    described = getattr(type(value), "model_fields", None)  # plugins may use pydantic models
    if not isinstance(described, dict):
        return []
    return [(each.alias or name, getattr(value, name), each.repr) for name, each in described.items()]


def _shown(name: str, value: Any, *, is_shown: bool) -> Any:
    """Convert a value to JSON types, and replace anything that may be a secret with `***`."""
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, Mapping | tuple | list) and not value:
        return {} if isinstance(value, Mapping) else []
    if isinstance(value, SecretStr) or not is_shown:
        return REDACTION if str(value) else ""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, int | float):
        return value
    return _redacted(name, str(value))


def _arguments(items: Sequence[str]) -> list[str]:
    """Return arguments with secret values redacted, in both forms: `--flag=value` and `--flag value`."""
    shown = []
    flag = ""
    for item in items:
        words = []
        for word in shlex.split(item):
            name, equals, value = word.partition("=")
            if _FLAG.fullmatch(name):
                words.append(f"{name}={_redacted(name, value)}" if equals else name)
                flag = "" if equals else name
            else:
                words.append(_redacted(flag, word) if flag else word)
                flag = ""
        shown.append(" ".join(words))
    return shown


def _redacted(name: str, value: str) -> str:
    """Redact the parts of a value that look like secrets, or all of it if its name (`--token`) suggests a secret."""
    label = f"{name}="
    if name.endswith("datastore-endpoint") and problem_of(value):  # any part of it may be the password
        return REDACTION
    if is_sql(value) and "@" in value:  # this password may contain spaces and quotes
        value = f"{value.partition('://')[0]}://{REDACTION}@{value.rpartition('@')[2]}"
    return REDACTION if redacted(f"{label}x") != f"{label}x" else redacted(f"{label}{value}").removeprefix(label)
