"""Parses and merges k3s arguments, and separates the secrets from them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from kairos_engine_k3s.flags import ADDING, SECRET, SHORT, SWITCHES
from kairos_sdk.service.arguments import Argument, CommandLine


def _split(word: str) -> tuple[str, str, str]:
    """Split a flag into name, equals sign and value. As in Go's flag package, `-flag` and `--flag` are the same."""
    name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
    return SHORT.get(name, name), equals, value


_COMMAND_LINE = CommandLine(SWITCHES, ADDING, _split, no_value=("--",))
parse_arguments = _COMMAND_LINE.parse
merge_arguments = _COMMAND_LINE.merge


def without_overridden(ours: Iterable[Argument], theirs: Iterable[Argument]) -> list[Argument]:
    """Remove from Kairos' k3s arguments each flag that the user also sets. Repeatable flags are kept."""
    given = {argument.name for argument in theirs} - ADDING
    return [argument for argument in ours if argument.name not in given]


def take_secrets(arguments: Iterable[Argument]) -> tuple[tuple[Argument, ...], dict[str, str]]:
    """Move secret arguments into environment variables. Return the remaining arguments and the variables."""
    visible = []
    secrets = {}
    for argument in arguments:
        if argument.name in SECRET and argument.value is not None:
            secrets[SECRET[argument.name]] = argument.value
        else:
            visible.append(argument)
    return tuple(visible), secrets


def component_value(arguments: Iterable[str], flag: str, key: str) -> str | None:
    """Return the last value of a component option, which is given as `--flag=key=value` (as with --kubelet-arg)."""
    start = f"--{flag}={key}="
    values = [text.removeprefix(start) for text in arguments if text.startswith(start)]
    return values[-1] if values else None
