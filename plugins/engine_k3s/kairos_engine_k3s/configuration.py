"""Reads k3s' own config.yaml as flags. These flags count as user settings, and override environment variables.

Source: docs.k3s.io, installation/configuration, and k3s-io/k3s pkg/configfilearg/parser.go: the files of config.yaml.d
are read after config.yaml, sorted by name; a key replaces an earlier one, or appends to it if it ends with a plus.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

import yaml

from kairos_core import EngineError, ServiceSettings
from kairos_core.errors import ConfigError
from kairos_core.yaml.encoding import decode_text
from kairos_core.yaml.verbatim import as_go_reads, load_verbatim
from kairos_engine_k3s.arguments import SHORT, parse_arguments
from kairos_sdk.service.arguments import Argument
from kairos_sdk.service.installed_files import Disk

USUAL = "/etc/rancher/k3s/config.yaml"


def read_configuration(disk: Disk, block: ServiceSettings) -> tuple[Argument, ...]:
    """Return the flags in k3s' configuration files. A file that this user cannot read counts as empty.

    `block` may set another path than the default. Raises EngineError for invalid YAML.
    """
    return merged_flags(map(_mapping, configuration_files(disk, block)))


def flags_in_file(file: Path) -> tuple[Argument, ...]:
    """Return the flags in one of k3s' configuration files. Raises EngineError."""
    return merged_flags([_mapping(file)])


def configured_keys(disk: Disk, block: ServiceSettings) -> frozenset[str]:
    """Return the keys as k3s' configuration files spell them, such as `l` for `log`. Raises EngineError."""
    return frozenset(key.removesuffix("+") for file in configuration_files(disk, block) for key in _mapping(file))


def configuration_files(disk: Disk, block: ServiceSettings) -> list[Path]:
    """Return k3s' configuration files in the order in which it reads them. The first may not exist."""
    main = disk.path(_file_of(block))
    directory = main.with_name(f"{main.name}.d")
    try:
        parts = sorted(path for path in directory.iterdir() if path.suffix.lower() in (".yaml", ".yml"))
    except OSError:  # no such directory
        parts = []
    return [main, *parts]


def merged_flags(files: Iterable[Mapping[str, Any]]) -> tuple[Argument, ...]:
    merged: dict[str, list[Any]] = {}
    for file in files:
        for key, value in file.items():
            name = key.removesuffix("+")
            values = value if isinstance(value, list) else [value]
            merged[name] = [*merged.get(name, ()), *values] if name != key else values
    return tuple(Argument(SHORT.get(name, name), _text(value)) for name, values in merged.items() for value in values)


def _file_of(block: ServiceSettings) -> str:
    given = [argument.value for argument in parse_arguments(block.args) if argument.name == "config"]
    variable = block.env.get("K3S_CONFIG_FILE")
    return (variable and variable.get_secret_value()) or (given[-1] if given else None) or USUAL


def _mapping(file: Path) -> Mapping[str, Any]:
    try:
        document = as_go_reads(load_verbatim(decode_text(file.read_bytes()))) or {}
    except OSError:
        return {}
    except yaml.YAMLError, ConfigError:
        raise EngineError(f"{file} is not valid YAML, so k3s would not start. Fix or remove it.") from None
    if not isinstance(document, dict):
        raise EngineError(f"{file} is not a YAML mapping, so k3s would not start. Fix or remove it.")
    return document


def _text(value: Any) -> str:
    """Return the flag's value that k3s makes of a YAML value: that of Go's fmt.Sprint, without surrounding spaces."""
    if value is None:
        return ""
    if isinstance(value, float) and math.isfinite(value):
        shortest = Decimal(repr(value)).normalize()
        digits = len(shortest.as_tuple().digits)
        return f"{shortest:f}" if -4 <= shortest.adjusted() < 6 else f"{value:.{digits - 1}e}"
    return str(value).lower() if isinstance(value, bool) else str(value).strip()
