"""Parses and merges the arguments of a Kubernetes engine, and saves them for `Engine.arguments`. No I/O."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

from kairos_core.settings import SecretStr, Settings

__all__ = ["encode_arguments", "with_arguments"]

_OF_SERVICES = ("enabled", "env", "args", "replace_env", "replace_args")


@dataclass(frozen=True, slots=True)
class Argument:
    """A flag with its long name and optional value. A positional argument has an empty name."""

    name: str
    value: str | None = None

    def __str__(self) -> str:
        if not self.name:
            return self.value or ""
        dashes = "-" if len(self.name) == 1 else "--"  # a short flag with no long form keeps one dash
        return f"{dashes}{self.name}" if self.value is None else f"{dashes}{self.name}={self.value}"


@dataclass(frozen=True, slots=True)
class CommandLine:
    """The rules for parsing and merging the flags of one executable. By default, a flag has one value.

    `switches` have no value (`--debug`, or `--debug=false`). Flags in `adding` may be repeated, and their values
    accumulate. `split` splits a flag into its long name, `=` if a value follows in the same word, and that value. A
    word that starts with one of `no_value` is never the value of the preceding flag, so that an unlisted switch does
    not consume the next flag. Leave it empty if the executable accepts any word as a value.
    """

    switches: frozenset[str]
    adding: frozenset[str]
    split: Callable[[str], tuple[str, str, str]]
    no_value: tuple[str, ...] = ()

    def parse(self, items: Iterable[str]) -> tuple[Argument, ...]:
        """Parse user-supplied arguments: flags with a value in one or two words, switches, and positional arguments.

        Items are split into words as a shell does. Raises ValueError for an unclosed quote.
        """
        words = [word for item in items for word in shlex.split(item)]
        arguments = []
        while words:
            word = words.pop(0)
            if not word.startswith("-") or word.strip("-") == "":
                arguments.append(Argument("", word))
                continue
            name, equals, value = self.split(word)
            if equals:
                arguments.append(Argument(name, value))
            elif name not in self.switches and words and not words[0].startswith(self.no_value):
                arguments.append(Argument(name, words.pop(0)))
            else:
                arguments.append(Argument(name))
        return tuple(arguments)

    def merge(self, ours: Sequence[Argument], theirs: Sequence[Argument]) -> tuple[Argument, ...]:
        """Merge the user's flags (`theirs`) over the defaults (`ours`). The values of repeatable flags are combined."""
        given = {argument.name for argument in theirs if argument.name not in self.adding}
        kept = [argument for argument in ours if argument.name not in given]
        return tuple(dict.fromkeys([*kept, *theirs]))


def argument_value(arguments: Iterable[str], name: str) -> str | None:
    """Return the last value of `--name=value` among formatted arguments."""
    values = [text.partition("=")[2] for text in arguments if text.startswith(f"--{name}=")]
    return values[-1] if values else None


def encode_arguments(*blocks: Settings, also: tuple[str, ...] = ()) -> SecretStr:
    """Encode the service settings (such as `args` and `env`) of the given configuration blocks as JSON.

    The parameter `also` names further settings to include.
    """
    found = {
        type(block).__name__: {name: getattr(block, name) for name in (*_OF_SERVICES, *also) if hasattr(block, name)}
        for block in blocks
    }
    return SecretStr(json.dumps(found, default=_plain))


def with_arguments[S: Settings](block: S, arguments: SecretStr) -> S:
    """Return a copy of a configuration block with the settings that `encode_arguments` has saved."""
    saved = json.loads(arguments.get_secret_value()).get(type(block).__name__, {})
    values = {name: tuple(each) if isinstance(each, list) else each for name, each in saved.items()}
    if "env" in saved:
        values["env"] = {name: SecretStr(text) for name, text in saved["env"].items()}
    return cast("S", replace(cast("Any", block), **{name: values[name] for name in values if hasattr(block, name)}))


def _plain(value: object) -> object:
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    return dict(value) if isinstance(value, Mapping) else str(value)
