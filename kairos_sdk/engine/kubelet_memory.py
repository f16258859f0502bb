"""Finds out whether the user has told the kubelet how much memory pods may take.

Source: kubernetes.io, tasks/administer-cluster/reserve-compute-resources and kubelet-config-file, and
reference/command-line-tools-reference/kubelet.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml

from kairos_core.yaml.parsers import load_yaml
from kairos_sdk.service.installed_files import Disk

__all__ = ["KubeletOptions"]

_RESERVES = ("system-reserved", "kube-reserved")
"""The kubelet adds the two, so either keeps memory back."""

_FLAGS = {
    "systemReserved": "system-reserved",
    "kubeReserved": "kube-reserved",
    "evictionHard": "eviction-hard",
    "evictionSoft": "eviction-soft",
    "reservedMemory": "reserved-memory",
    "enforceNodeAllocatable": "enforce-node-allocatable",
}
"""The keys of the KubeletConfiguration that concern the memory of pods, each with its flag."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KubeletOptions:
    """All that a kubelet is told, apart from Kairos' memory reserve.

    `words` is its command line. The files that `--config` and `--config-dir` name are read too, except for those in
    `outdated`. `configs` are further values of the KubeletConfiguration.
    """

    words: Sequence[str] = ()
    configs: Sequence[object] = ()
    outdated: Sequence[str] = ()

    def flag_for_reserve(self, disk: Disk) -> str | None:
        """Return the name of a flag with which Kairos can reserve memory, or None if the user has chosen. Blocks.

        A flag replaces the whole value of its key, so it must be one that the user has not set, as for the CPU.
        """
        flags = list(_flags_in(self.words))
        files = [path for path in _files_of(flags, disk) if path not in map(disk.path, self.outdated)]
        settings = [*flags, *_as_flags((*self.configs, *_read(files)))]
        if any(_decides_memory(name, value) for name, value in settings):
            return None
        taken = {name for name, _ in settings}
        return next((name for name in _RESERVES if name not in taken), None)


def _decides_memory(flag: str, value: str) -> bool:
    if flag in _RESERVES:
        return "memory" in value or not value
    if flag in ("eviction-hard", "eviction-soft"):
        return "memory.available" in value
    if flag == "enforce-node-allocatable":
        return "reserved" in value  # a reserve would become the limit of the host's own programs
    return flag == "reserved-memory"  # the kubelet does not start unless it equals the sum of all reserves


def _flags_in(words: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and value of each flag. The kubelet takes `_` for `-`, and k3s allows `name+=value`."""
    for word, following in pairwise((*words, "")):
        if word.startswith("--"):
            name, equals, value = word.partition("=")
            yield name.strip("-+").replace("_", "-"), value if equals else following


def _files_of(flags: Iterable[tuple[str, str]], disk: Disk) -> Iterator[Path]:
    for name, value in flags:
        if name == "config":
            yield disk.path(value)
        elif name == "config-dir" and value:
            with suppress(OSError):
                yield from disk.path(value).rglob("*.conf")


def _read(files: Iterable[Path]) -> Iterator[Any]:
    for file in files:
        with suppress(OSError, ValueError, yaml.YAMLError):  # the kubelet reports it
            yield load_yaml(file.read_bytes())


def _as_flags(configs: Iterable[object]) -> Iterator[tuple[str, str]]:
    for config in configs:
        if isinstance(config, Mapping):
            yield from ((flag, str(config[key])) for key, flag in _FLAGS.items() if config.get(key))
