"""Reads config.yaml and config.yaml.d. k3s converts their keys to flags and puts them before the command-line flags.

Source: k3s-io/k3s pkg/configfilearg/parser.go.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kairos_testing.k3s import running_version
from kairos_testing.k3s.flags import flags_in
from kairos_testing.k3s.log import log


def configured_arguments(command: str, argv: Sequence[str], environment: Mapping[str, str]) -> list[str]:
    """Return the flags from the config files. Keys that the command does not know are skipped with a warning.

    `k3s agent` skips none, so a key of servers is an invalid flag there.
    """
    files = _files(find_flag(argv, "--config", "-c"), environment)
    known = {name for flag in flags_in(command, running_version()).values() for name in (flag.name, flag.short)}
    arguments = []
    for name, value in _merged(files).items():
        if name not in known and command != "agent":
            log("warning", f"Unknown flag --{name} found in config.yaml, skipping\n")
            continue
        values = value if isinstance(value, list) else [value]
        dashes = "-" if len(name) == 1 else "--"
        arguments += [f"{dashes}{name}={_text(each)}" for each in values]
    return arguments


def configured_value(name: str, environment: Mapping[str, str]) -> str:
    """Return the value of one key in the config files, without regard to --config."""
    return _text(_merged(_files("", environment)).get(name))


def _files(flag: str, environment: Mapping[str, str]) -> list[Path]:
    """Return the config files that exist. A missing one is no error, even if the user has named it."""
    root = Path(environment.get("KAIROS_STAND_IN_ROOT") or "/")
    main = Path(environment.get("K3S_CONFIG_FILE") or flag or root / "etc/rancher/k3s/config.yaml")
    parts = sorted(
        path for path in main.with_name(f"{main.name}.d").glob("*") if path.suffix.lower() in (".yaml", ".yml")
    )
    return [main, *parts] if main.exists() else parts


def find_flag(argv: Sequence[str], *names: str) -> str:
    """Return the value of a flag that must be known before the command line is parsed."""
    for number, word in enumerate(argv):
        name, equals, value = word.partition("=")
        if name in names:
            return value if equals else "".join(argv[number + 1 : number + 2])
    return ""


def _merged(files: Sequence[Path]) -> dict[str, Any]:
    """Merge all config files. A later value replaces an earlier one, or is appended if its key ends with "+"."""
    merged: dict[str, Any] = {}
    if files:
        import yaml  # imported late, for a faster start without config files

        for file in files:
            for key, value in (yaml.safe_load(file.read_text()) or {}).items():
                name = key.removesuffix("+")
                adds = name != key and name in merged
                merged[name] = [*_listed(merged[name]), *_listed(value)] if adds else value
    return merged


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _text(value: Any) -> str:
    if value is None:
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)
