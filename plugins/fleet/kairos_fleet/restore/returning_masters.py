"""The value in which a restore records the masters that it has yet to promote again. No I/O.

It is signed if the network has an operator key. Their promotion begins a later generation, which ends the record.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

PREFIX = "fleet/returning-masters/"
"""The key is this prefix and the cluster's ID."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReturningMasters:
    """The peer ids of all `masters` that a restored cluster should have.

    `first` is the generation that the restore begins, and `last` that of the latest attempt to finish it.
    """

    masters: tuple[str, ...]
    first: int
    last: int

    def to_json(self) -> Mapping[str, object]:
        return {"masters": list(self.masters), "first": self.first, "last": self.last}

    @classmethod
    def pending(cls, value: object, generation: int, masters: int) -> ReturningMasters | None:
        """Parse an untrusted record. Return None unless a cluster with that many masters still waits for the others."""
        match value:
            case {"masters": list(peers), "first": int(first), "last": int(last)}:
                if first <= generation <= last and masters == 1 < len(peers):
                    return cls(masters=tuple(map(str, peers)), first=first, last=last)
        return None
