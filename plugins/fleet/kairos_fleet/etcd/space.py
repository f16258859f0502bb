"""Decides when the size of etcd is a problem. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from kairos_core import Finding, Metric, Severity
from kairos_core.model import Cause, Command, FindingKind
from kairos_sdk.text import format_size

LOW = 0.8
"""The share of the quota at which the status warns."""

FULL = 0.95
"""The share of the quota at which ending the alarm would not last."""

COMMAND = "kairos cluster defragment"

_ETCD_FULL = FindingKind("etcd-full", cause=Cause.NONE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Space:
    """The bytes of an etcd member's database, and their limit. While `has_alarm`, all members refuse writes."""

    size: int
    quota: int
    has_alarm: bool

    @property
    def share(self) -> float:
        return self.size / self.quota

    @property
    def is_low(self) -> bool:
        return self.has_alarm or self.share >= LOW

    def __str__(self) -> str:
        return f"{format_size(self.size)} of its quota of {format_size(self.quota)}"

    def metrics(self) -> Iterator[Metric]:
        yield Metric("etcd_size_bytes", "Size of this master's etcd database", self.size)
        yield Metric("etcd_quota_bytes", "Size at which etcd refuses writes", self.quota)
        yield Metric("etcd_full", "1 while etcd refuses writes for lack of space", int(self.has_alarm))


def read_space(value: Any) -> Space | None:
    """Parse a peer's report. Return None if it is invalid."""
    if isinstance(value, Mapping) and all(type(value.get(k)) is int and 0 < value[k] < 1 << 53 for k in _SIZES):
        return Space(size=value["size"], quota=value["quota"], has_alarm=value.get("has_alarm") is True)
    return None


_SIZES = ("size", "quota")


def examine(masters: Mapping[str, Space]) -> Iterator[Finding]:
    """Yield one finding, about the fullest of these masters, if any is low on space."""
    if not any(each.is_low for each in masters.values()):
        return
    name = max(sorted(masters), key=lambda name: masters[name].share)
    if any(each.has_alarm for each in masters.values()):
        message = f"etcd is full (NOSPACE), so Kubernetes refuses every change: on {name} it uses {masters[name]}"
    else:
        message = f"etcd on {name} uses {masters[name]}; at the quota, Kubernetes refuses every change"
    yield Finding("etcd space", Severity.WRONG, message, Command(COMMAND), kind=_ETCD_FULL)
