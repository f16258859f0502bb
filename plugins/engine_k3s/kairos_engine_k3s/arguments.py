"""Parses and merges k3s arguments, and separates the secrets. No I/O."""

from collections.abc import Collection, Iterable
from types import MappingProxyType

from kairos_engine_k3s.flags import FLAGS, FLANNEL_VARIABLES, Kind, flag_of, flags_of_kind
from kairos_sdk.service.arguments import Argument, CommandLine

SWITCHES = flags_of_kind(Kind.SWITCH)
ADDING = flags_of_kind(Kind.LIST)
ADDRESS_LISTS = flags_of_kind(Kind.ADDRESSES)
SHORT = MappingProxyType({flag.short: name for name, flag in FLAGS.items() if flag.short})
SECRET = MappingProxyType({name: flag.variable for name, flag in FLAGS.items() if flag.is_secret})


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


def as_in_config(words: Iterable[str], keys: Collection[str]) -> tuple[str, ...]:
    """Give each `--flag=value` the name that it has among the `keys` of k3s' configuration files.

    k3s puts those keys before its arguments (pkg/configfilearg/parser.go), and exits if a flag then has two names.
    """
    names = {f"--{name}": f"-{alias}" for alias, name in SHORT.items() if alias in keys}
    parts = (word.partition("=") for word in words)
    return tuple(names.get(flag, flag) + equals + value for flag, equals, value in parts)


def take_secrets(arguments: Iterable[Argument]) -> tuple[tuple[Argument, ...], dict[str, str]]:
    """Move secrets, and settings that k3s has no flag for, into variables. Return the other arguments and those."""
    visible = []
    secrets = {}
    for argument in arguments:
        is_variable = argument.name in SECRET or argument.name.startswith(FLANNEL_VARIABLES)
        if is_variable and argument.value is not None:
            secrets[flag_of(argument.name).variable] = argument.value
        else:
            visible.append(argument)
    return tuple(visible), secrets


def component_value(arguments: Iterable[str], flag: str, key: str) -> str | None:
    """Return the last value of a component option, which is given as `--flag=key=value` (as with --kubelet-arg)."""
    start = f"--{flag}={key}="
    values = [text.removeprefix(start) for text in arguments if text.startswith(start)]
    return values[-1] if values else None
