"""Compares how well machines suit a master's role. The election and `kairos deploy` share this rule. No I/O.

A member may lie about its fitness. So it only decides which node proposes a cluster, and never what a vote counts for.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Self

MAX_SYNC_MS = 10.0
"""The longest average time of a flushed write. Source: etcd's FAQ, which gives it for `wal_fsync_duration_seconds`."""

SAME_MEMORY = 0.8
"""A machine with this part of another's memory is its equal. Firmware and kernels keep different amounts back."""

SAME_DISK = 3.0
"""A disk that takes up to this many times as long as another is its equal. The test is short, so its results vary."""

_LARGEST = 1 << 50


@dataclass(frozen=True, slots=True, kw_only=True)
class Hardware:
    """The hardware of a machine. A value that could not be measured is None."""

    memory_kb: int | None = None
    cores: int | None = None
    sync_ms: float | None = None  # the time that a flush adds to a write
    has_unfit_medium: bool = False  # an SD card, eMMC, a USB stick or a RAM disk
    is_too_small: bool = False  # below its engine's minimum for a master


@dataclass(frozen=True, slots=True, kw_only=True)
class Fitness:
    """A node's own report of its ability to be a master."""

    hardware: Hardware = field(default_factory=Hardware)
    has_obstacle: bool = False  # Kubernetes certainly cannot start
    has_problem: bool = False  # a check has failed, but Kubernetes may start

    def encode(self) -> dict[str, Any]:
        """Return the fitness as a ledger value, without the fields that are unknown or false."""
        fields = asdict(self.hardware) | {"has_obstacle": self.has_obstacle, "has_problem": self.has_problem}
        return {name: value for name, value in fields.items() if value}

    @classmethod
    def decode(cls, content: Mapping[str, Any]) -> Self:
        """Decode a ledger value. A field that makes no sense counts as unknown."""
        hardware = Hardware(
            memory_kb=_positive(content.get("memory_kb")),
            cores=_positive(content.get("cores")),
            sync_ms=_positive(content.get("sync_ms")),
            has_unfit_medium=content.get("has_unfit_medium") is True,
            is_too_small=content.get("is_too_small") is True,
        )
        return cls(
            hardware=hardware,
            has_obstacle=content.get("has_obstacle") is True,
            has_problem=content.get("has_problem") is True,
        )


def _positive(value: object) -> int | None:
    return value if type(value) is int and 0 < value < _LARGEST else None


def ranked[T](machines: Mapping[T, Hardware]) -> list[T]:
    """Sort machines by how well they suit a master's role. Equal ones keep their order."""
    result: list[T] = []
    rest = dict(machines)
    while rest:
        for each in equal_best(rest):
            result.append(each)
            del rest[each]
    return result


def equal_best[T](machines: Mapping[T, Hardware]) -> list[T]:
    """Narrow the machines down by the engine's minimum, memory, disk and cores. At least one remains.

    A machine of unknown size loses only against one that is known to have the minimum.
    """
    everyone = list(dict.fromkeys(machines.values()))
    left = [each for each in everyone if each.memory_kb and not each.is_too_small] or everyone

    memory_kb = max((each.memory_kb or 0 for each in left), default=0)
    left = [each for each in left if (each.memory_kb or memory_kb) >= SAME_MEMORY * memory_kb]

    if any(each.memory_kb and not each.has_unfit_medium for each in left):
        left = [each for each in left if not each.has_unfit_medium]
    fastest = min((each.sync_ms for each in left if each.sync_ms is not None), default=0.0)
    left = [each for each in left if (each.sync_ms or 0.0) <= max(MAX_SYNC_MS, SAME_DISK * fastest)]

    cores = max((each.cores or 0 for each in left), default=0)
    best = {each for each in left if each.cores in (cores, None)}
    return [machine for machine, hardware in machines.items() if hardware in best]
