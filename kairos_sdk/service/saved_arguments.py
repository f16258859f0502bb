"""Converts the arguments in an engine's settings to text and back, for `Engine.arguments`. No I/O."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, TypeVar, cast

from kairos_core.settings import SecretStr, Settings

__all__ = ["encode_arguments", "with_arguments"]

_S = TypeVar("_S", bound=Settings)
_OF_SERVICES = ("enabled", "env", "args", "replace_env", "replace_args")


def encode_arguments(*blocks: Settings, also: tuple[str, ...] = ()) -> SecretStr:
    """Encode the service settings (such as `args` and `env`) of the given configuration blocks as JSON.

    The parameter `also` names further settings to include.
    """
    found = {
        type(block).__name__: {name: getattr(block, name) for name in (*_OF_SERVICES, *also) if hasattr(block, name)}
        for block in blocks
    }
    return SecretStr(json.dumps(found, default=_plain))


def with_arguments(block: _S, arguments: SecretStr) -> _S:
    """Return a copy of a configuration block with the settings that `encode_arguments` has saved."""
    saved = json.loads(arguments.get_secret_value()).get(type(block).__name__, {})
    values = {name: tuple(each) if isinstance(each, list) else each for name, each in saved.items()}
    if "env" in saved:
        values["env"] = {name: SecretStr(text) for name, text in saved["env"].items()}
    return cast("_S", replace(cast("Any", block), **{name: values[name] for name in values if hasattr(block, name)}))


def _plain(value: object) -> object:
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    return dict(value) if isinstance(value, Mapping) else str(value)
