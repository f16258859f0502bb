"""Records which of several clusters is kept, in a network without an operator key. No I/O.

Every node saves and republishes the verdicts that it sees, so they outlive their authors.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, NamedTuple

MAX_VERDICTS = 16
"""The most clusters whose verdicts a node reads from one peer, or keeps."""

MAX_SERIAL = 1 << 32


class Verdict(NamedTuple):
    """Says that the cluster `kept` takes precedence over `cluster_id`. For a chosen cluster, the two are equal.

    Of two verdicts on one cluster, the greater one counts.
    """

    serial: int  # 0 if the ages decided; each choice of the administrator has a higher one
    cluster_id: str
    kept: str


def decode_verdicts(rows: Sequence[Any]) -> tuple[Verdict, ...]:
    """Decode the verdicts of a ledger value or a state file. Raises ValueError, KeyError or TypeError."""
    verdicts = tuple(Verdict(*row) for row in rows[:MAX_VERDICTS])
    for serial, *ids in verdicts:
        if type(serial) is not int or not 0 <= serial <= MAX_SERIAL:
            raise ValueError(f"the serial of a verdict must be an integer from 0 to {MAX_SERIAL}")
        if not all(isinstance(each, str) and 0 < len(each) <= 64 for each in ids):
            raise ValueError("a verdict has an invalid cluster id")
    return verdicts


def merged(lists: Iterable[tuple[Verdict, ...]]) -> tuple[Verdict, ...]:
    """Return the latest verdict on each cluster. The result does not depend on the order of the lists."""
    latest = {each.cluster_id: each for each in sorted(set[Verdict]().union(*lists))}
    return tuple(sorted(latest.values())[-MAX_VERDICTS:])


def with_choice(verdicts: tuple[Verdict, ...], kept: str, others: Collection[str]) -> tuple[Verdict, ...]:
    """Return the verdicts after the administrator has chosen to keep one cluster instead of the others."""
    serial = min(1 + max((each.serial for each in verdicts), default=0), MAX_SERIAL)
    return merged([verdicts, tuple(Verdict(serial, cluster_id, kept) for cluster_id in (kept, *others))])
