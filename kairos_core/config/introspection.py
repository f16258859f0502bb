"""Inspects settings models: the keys below a path, and whether a value is text or a secret.

The models are the only description of the configuration. Code that treats keys in general (unknown keys, text as it was
written, hiding secrets) uses these functions, so it works for the models of plugins too: classes of `Settings`, or
pydantic's own.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

import pydantic
from pydantic import AliasChoices, BaseModel
from pydantic.fields import FieldInfo

from kairos_core.settings import SecretStr, Settings, settings_fields
from kairos_core.yaml.tree import YamlNode

type Model = type[BaseModel] | type[Settings]

_SECRETS = (SecretStr, pydantic.Secret, pydantic.SecretBytes, pydantic.SecretStr)
_TEXT = (
    str, SecretStr, pydantic.SecretBytes, pydantic.SecretStr, Enum,
    IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network,
)  # fmt: skip


@dataclasses.dataclass(frozen=True, slots=True)
class Key:
    """One key of a settings model: the type of its value, and whether the value may be displayed."""

    annotation: Any
    repr: bool


def fields(model: Model) -> Mapping[str, Key]:
    """Return the fields of a settings model, keyed by the names that a configuration file may use for them."""
    if issubclass(model, Settings):
        hashable: Any = model  # mypy cannot see that a class with __eq__ is hashable
        return _own_fields(hashable)
    return _pydantic_fields(model)


@lru_cache(maxsize=256)  # called for each key and list item of a file
def _own_fields(model: type[Settings]) -> Mapping[str, Key]:
    annotations = get_type_hints(model, include_extras=True)
    found: dict[str, Key] = {}
    for field in settings_fields(model):
        key = Key(annotations[field.name], field.repr)
        alias = field.metadata.get("alias", field.name)
        found[alias] = key
        if "-" not in alias:
            found[field.name] = key
    return found


def _pydantic_fields(model: type[BaseModel]) -> dict[str, Key]:
    by_name = model.model_config.get("populate_by_name") or model.model_config.get("validate_by_name")
    found: dict[str, Key] = {}
    for name, info in model.model_fields.items():
        keys = list(_aliases(info))
        for key in keys or [name]:
            found[key] = Key(info.annotation, info.repr)
        if by_name and not any("-" in key for key in keys):
            found[name] = Key(info.annotation, info.repr)
    return found


def _aliases(info: FieldInfo) -> Iterator[str]:
    alias = info.validation_alias or info.alias
    for choice in alias.choices if isinstance(alias, AliasChoices) else [alias]:
        if isinstance(choice, str):
            yield choice


def is_open(model: Model) -> bool:
    """Return True if a model accepts keys that it does not declare."""
    rules = model.__pydantic_config__ if issubclass(model, Settings) else model.model_config
    return rules.get("extra") == "allow"


def types(annotation: Any) -> Iterator[Any]:
    """Yield the member types of a union annotation. None is skipped, and `Annotated` wrappers are removed."""
    origin = get_origin(annotation)
    if origin is Annotated:
        yield from types(get_args(annotation)[0])
    elif origin in (Union, UnionType):
        for part in get_args(annotation):
            yield from types(part)
    elif annotation not in (None, NoneType):
        yield annotation


def models(annotation: Any) -> tuple[Model, ...]:
    """Return the settings models in a type annotation, including those of list items."""
    found: list[Model] = []
    for part in types(annotation):
        if isinstance(part, type) and get_origin(part) is None and issubclass(part, (BaseModel, Settings)):
            found.append(part)
        elif get_origin(part) in (tuple, list) and get_args(part):
            found.extend(models(get_args(part)[0]))
    return tuple(found)


def entry_models(annotation: Any) -> tuple[Model, ...]:
    """Return the settings models of a mapping whose keys the user chooses; see `Settings.IS_NAMED_ENTRY`."""
    values = (get_args(part)[-1] for part in types(annotation) if get_origin(part) in (Mapping, dict))
    found = (model for value in values for model in models(value))
    return tuple(model for model in found if issubclass(model, Settings) and model.IS_NAMED_ENTRY)


def select(node: YamlNode, annotation: Any) -> Any:
    """Convert a YAML node to JSON types. The setting's type annotation decides how scalars are read.

    Undeclared keys and keys without a value are omitted. If the annotation expects text, an unquoted scalar keeps its
    spelling: `network_id: 007` is "007" and `country: no` is "no".
    """
    if isinstance(node.value, dict):
        return _select_keys(node.value, annotation)
    if isinstance(node.value, list):
        inner = _items(annotation)
        return [select(child, inner) for child in node.value]
    if node.text is None or not wants_text(annotation):
        return node.value
    return "" if node.value is None else node.text


def _select_keys(children: Mapping[str, YamlNode], annotation: Any) -> dict[str, Any]:
    known: Mapping[str, Key] = {}
    model = next(iter(models(annotation)), None)
    if model is not None:
        known = fields(model)
        if not is_open(model):
            children = {key: child for key, child in children.items() if key in known}
    values = _items(annotation)
    if entry_models(annotation):  # a name alone is an entry with the default settings
        return {key: {} if child.value is None else select(child, values) for key, child in children.items()}
    return {
        key: select(child, known[key].annotation if key in known else values)
        for key, child in children.items()
        if child.value is not None or (model is None and wants_text(values))
    }


def _items(annotation: Any) -> Any:
    """Return the type annotation of a list's items or of a mapping's values."""
    for part in types(annotation):
        arguments = get_args(part)
        if get_origin(part) is not None and arguments:
            return arguments[0] if arguments[-1] is Ellipsis else arguments[-1]
    return annotation if models(annotation) else Any


def wants_text(annotation: Any) -> bool:
    """Return True if this annotation expects a string in a file, never a number or a boolean."""
    alternatives = list(types(annotation))
    return bool(alternatives) and all(_is_text(part) for part in alternatives)


def _is_text(part: Any) -> bool:
    if get_origin(part) is Literal:
        return all(isinstance(value, str) for value in get_args(part))
    is_plain = isinstance(part, type) and get_origin(part) is None
    return is_plain and (issubclass(part, _TEXT) or hasattr(part, "__fspath__"))  # a path, without importing pathlib


def is_secret(model: Model, path: tuple[str | int, ...]) -> bool | None:
    """Return True if the value at a path may be a secret; None if the model does not have the path.

    A value may be a secret if its field or a parent field is or contains a SecretStr, or has repr=False.
    """
    info = fields(model).get(str(path[0])) if path else None
    if info is None:
        return None if path else False
    if not info.repr or _holds_secret(info.annotation):
        return True
    rest = path[1:]
    entries = entry_models(info.annotation)
    if rest and (entries or isinstance(rest[0], int)):
        rest = rest[1:]
    found = [is_secret(inner, rest) for inner in entries or models(info.annotation)] if rest else [False]
    return any(found) if any(answer is not None for answer in found) or not found else None


def _holds_secret(annotation: Any) -> bool:
    return any(
        part in _SECRETS or get_origin(part) in _SECRETS or any(map(_holds_secret, _arguments(part)))
        for part in types(annotation)
    )


def _arguments(part: Any) -> tuple[Any, ...]:
    return () if get_origin(part) is Literal else get_args(part)
