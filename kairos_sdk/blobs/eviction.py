"""Finds out how much of a disk must stay free, so that the kubelet reports no DiskPressure.

Source: kubernetes.io, concepts/scheduling-eviction/node-pressure-eviction and administer-cluster/kubelet-config-file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from kairos_core import Engine, KairosError
from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.service.arguments import argument_value

DEFAULTS = {"nodefs.available": "10%", "imagefs.available": "15%"}

MARGIN = 0.01
"""The share of the disk that stays free above the kubelet's threshold, for the logs and data of pods."""

_SIGNALS = ("nodefs.available", "imagefs.available", "containerfs.available")
_QUANTITY = re.compile(r"(\d+\.?\d*(?:e\d+)?)(%|[kKMGT]i?)?")


def kubelet_reserve(engine: Engine | None, total: int) -> int:
    """Return the bytes that must stay free on a disk of this size. It counts as the disk of both pods and images."""
    try:
        settings = engine.kubelet_settings() if engine else None
    except KairosError:
        settings = {}, ()
    if settings is None:
        return 0
    return int(max((_bytes(each, total) for each in thresholds(*settings)), default=0) + MARGIN * total)


def thresholds(defaults: Mapping[str, Any], flags: Sequence[str]) -> Iterator[str]:
    """Yield the hard and soft thresholds for free disk space. See `Engine.kubelet_settings` for the arguments."""
    configs = [defaults, *_files(flags)]
    merges = any(each.get("mergeDefaultEvictionSettings") for each in configs)
    for key, flag in (("evictionHard", "eviction-hard"), ("evictionSoft", "eviction-soft")):
        found = {k: v for each in configs if isinstance(each.get(key), Mapping) for k, v in each[key].items()}
        if key == "evictionHard" and (merges or not found):
            found = DEFAULTS | found
        if (text := argument_value(flags, flag)) is not None:
            found = dict(re.findall(r"([\w.]+)<([^,\s\"']+)", text))
        yield from (str(found[signal]) for signal in _SIGNALS if signal in found)


def _files(flags: Sequence[str]) -> Iterator[Mapping[str, Any]]:
    """Yield the kubelet's configuration files, in the order in which they override each other."""
    paths = [Path(each.partition("=")[2]) for each in flags if each.startswith("--config=")]
    for directory in (each.partition("=")[2] for each in flags if each.startswith("--config-dir=")):
        paths += sorted(Path(directory).rglob("*.conf")) if directory else []
    for path in paths:
        with suppress(OSError, ValueError, yaml.YAMLError):
            if isinstance(config := load_yaml(path.read_bytes()), dict):
                yield config


def _bytes(threshold: str, total: int) -> float:
    match = _QUANTITY.fullmatch(threshold)
    if match is None or threshold == "100%":  # that value turns the signal off
        return 0
    number = float(match[1])
    unit = match[2]
    if unit == "%":
        return number * total / 100
    base = 1024.0 if unit and unit.endswith("i") else 1000.0
    return float(number * base ** ("KMGT".index(unit[0].upper()) + 1)) if unit else number
