"""The lease with which a command keeps the API paused. It is signed if the network has an operator key. No I/O.

The master whose data moves ends the pause when the lease is no longer renewed. Its API server then accepts writes that
the final backup lacks, so that backup must never be restored. No clock can guarantee that: the command may sleep at any
point. So before its order, the command asks the master to *hold* the pause. The master grants that only if the pause
has not expired, and never lets a held pause expire.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from typing import Any

PREFIX = "fleet/pause/"
"""The key is this prefix and the cluster's ID."""

DURATION = 120.0
"""Seconds after the last renewal in which a pause expires. A lower value ends more moves on a bad connection."""

RENEWAL = 30.0
"""Seconds between two renewals."""

CONTEXT = b"kairos pause lease"
"""The bytes that are authenticated with the encrypted order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lease:
    """The lease of the pause in `generation`, for the `master` with this peer id. Each renewal changes `nonce`.

    `sealed_order` is the signed order that ends the pause, encrypted for the master, or "" without an operator key.
    """

    generation: int
    master: str
    nonce: str
    sealed_order: str = field(default="", repr=False)
    wants_hold: bool = False

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, value: object) -> Lease | None:
        """Parse an untrusted lease. Return None if it is invalid."""
        match value:
            case {
                "generation": int(generation),
                "master": str(master),
                "nonce": str(nonce),
                "sealed_order": str(order),
                "wants_hold": bool(wants_hold),
            }:
                return cls(generation=generation, master=master, nonce=nonce, sealed_order=order, wants_hold=wants_hold)
        return None
