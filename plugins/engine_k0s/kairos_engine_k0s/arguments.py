"""Parses and merges k0s arguments, including those that k0s passes to the kubelet. No I/O.

k0s reads its command line with spf13/pflag: two dashes for long names, one for letters.

Source: docs.k0sproject.io, pages cli/k0s_controller and cli/k0s_worker, and pkg/config/cli.go of k0sproject/k0s. A flag
that is not listed here takes one value; k0s itself rejects unknown flags.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from types import MappingProxyType

from kairos_sdk.service.arguments import Argument, CommandLine, argument_value


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


SWITCHES = _words(
    """
    debug enable-cloud-provider enable-dynamic-config enable-k0s-cloud-provider enable-metrics-scraper enable-worker
    help ignore-pre-flight-checks init-only no-taints single verbose
    """
)
"""Flags without a value (`--debug`, or `--debug=false`)."""

ADDING = _words("disable-components feature-gates labels taints")
"""Repeatable flags, whose values are combined."""

SHORT = MappingProxyType({"c": "config", "d": "debug", "h": "help", "l": "logging", "v": "verbose"})

TOKEN_VARIABLES = ("K0S_JOIN_TOKEN", "K0S_TOKEN")
"""Variables in which a user may set a join token. Kairos moves it to a file: k0s reads K0S_TOKEN only since 1.35."""

KUBELET = "kubelet-extra-args"

_OF_HARDWARE = _words("cri-socket data-dir iptables-mode kubelet-root-dir")


def hardware_setting(flag: Argument) -> str:
    """Return the name of a flag that describes the machine, whatever its role, or "" for any other flag."""
    return flag.name if flag.name in _OF_HARDWARE else ""


def _split(word: str) -> tuple[str, str, str]:
    if word.startswith("--"):
        return word[2:].partition("=")
    letter = word[1]
    rest = word[2:]
    name = SHORT.get(letter, letter)
    if name in SWITCHES or not rest:
        return name, "", ""
    return name, "=", rest.removeprefix("=")  # -cVALUE and -c=VALUE are the same


_COMMAND_LINE = CommandLine(SWITCHES, ADDING, _split)  # pflag always uses the next word as the value
parse_arguments = _COMMAND_LINE.parse


def merge_arguments(ours: Sequence[Argument], theirs: Sequence[Argument]) -> tuple[Argument, ...]:
    """Merge Kairos' flags with the user's. The user's flag wins, except that repeatable flags are combined.

    The kubelet arguments inside `--kubelet-extra-args` are merged in the same way.
    """
    kubelet = next((argument.value or "" for argument in ours if argument.name == KUBELET), "")
    return _COMMAND_LINE.merge(ours, [_with_kubelet(argument, kubelet) for argument in theirs])


def _with_kubelet(argument: Argument, kubelet: str) -> Argument:
    if argument.name != KUBELET:
        return argument
    return replace(argument, value=_merge_kubelet(kubelet, argument.value or ""))


def _merge_kubelet(ours: str, theirs: str) -> str:
    given = {word.partition("=")[0] for word in theirs.split() if word.startswith("--")}
    kept = [word for word in ours.split() if word.partition("=")[0] not in given]
    return " ".join([*kept, *theirs.split()])


def is_on(arguments: Iterable[str], name: str) -> bool:
    """Return True if a boolean flag is enabled in the formatted arguments; its last occurrence wins."""
    found = [text for text in arguments if text == f"--{name}" or text.startswith(f"--{name}=")]
    return bool(found) and found[-1].partition("=")[2] in ("", "true", "TRUE", "True", "t", "T", "1")


def kubelet_value(arguments: Iterable[str], name: str) -> str | None:
    """Return the value of the last `--name=value` flag among the kubelet's arguments."""
    return argument_value((argument_value(arguments, KUBELET) or "").split(), name)
