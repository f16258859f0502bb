"""The rollout state of one machine, which the machine saves to disk and then publishes in the ledger. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from itertools import islice
from typing import Any

from kairos_core import PeerId, ProtocolError
from kairos_fleet.messages import number
from kairos_fleet.rollout.order import Order
from kairos_sdk.text import clean

TOPIC = "fleet-rollout"
"""The topic of each node's progress. A master's entry also has the lock, the turn and the halts."""

MAX_REASON = 600
"""Characters of a reason. This and the next two limits keep a state within one ledger entry."""

MAX_KINDS = 16
"""Kinds of orders in a state."""

MAX_BATCH = 100
"""Machines in a turn."""

REASON_BYTES = 2400
"""Bytes that all reasons of a state share. The largest turn takes two thirds of a ledger entry."""


def shorten(reason: str, limit: int = MAX_REASON) -> str:
    """Leave out the middle of a reason that is too long. Its start has the cause, and its end the advice."""
    if len(reason) <= limit:
        return reason
    end = f" ... {reason[-(limit // 3) :]}"
    return reason[: limit - len(end)] + end


class Step(StrEnum):
    """A machine's progress in a rollout. Before APPLYING, nothing that runs on the machine has changed."""

    PREPARING = "preparing"
    PREPARED = "prepared"
    APPLYING = "applying"
    REVERTING = "reverting"
    DONE = "done"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Progress:
    """A machine's progress in one attempt of a rollout. `reason` says why the machine failed."""

    id: str
    attempt: int
    step: Step
    reason: str = ""
    needs_drain: bool = False

    def is_for(self, order: Order | Turn) -> bool:
        """Return True if this progress report is for the rollout's current attempt, or if any attempt has succeeded."""
        return self.id == order.id and (self.attempt == order.attempt or self.step is Step.DONE)


class Phase(StrEnum):
    """The phase of the batch of machines that a master is coordinating in a rollout."""

    BACKUP = "backup"
    DRAIN = "drain"
    CHECK = "check"  # that the turn may still happen
    APPLY = "apply"
    UNCORDON = "uncordon"
    LOCAL = "local"  # the master restarts Kubernetes for a reason of its own


@dataclass(frozen=True, slots=True)
class Turn:
    """The batch of machines that a rollout may change now.

    The master that holds the lock coordinates the batch. That master may itself be in the batch.
    """

    phase: Phase
    kind: str = ""
    id: str = ""
    attempt: int = 0
    machines: tuple[PeerId, ...] = ()
    drained: tuple[PeerId, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """The state of all rollouts on one machine.

    Workers use only the fields `progress` and `active`. `progress` and `halts` are keyed by the kind of rollout.

    `active` is the order that the machine is applying; it is not published. `halts` records failures, so that a rollout
    stays halted when the failed machine is off. `backup_for` is the ID of the last order for which this master took a
    backup. `cordon` says why this master's last attempt to uncordon failed, and after which rollout. See `lock.py` for
    `ticket` and `highest`.
    """

    progress: Mapping[str, Progress] = field(default_factory=dict)
    active: Order | None = None
    halts: Mapping[str, Progress] = field(default_factory=dict)
    backup_for: str = ""
    turn: Turn | None = None
    ticket: int = 0
    highest: int = 0
    is_ready: bool = False
    cordon: Progress | None = None


def encode(state: State) -> dict[str, Any]:
    """Return the published part of a state in JSON types."""
    cordons = {"last": state.cordon} if state.cordon else {}
    reasons = sum(bool(each.reason) for each in (*state.progress.values(), *state.halts.values(), *cordons.values()))
    limit = REASON_BYTES // max(reasons, 1)
    return {
        "progress": _encode_table(state.progress, limit),
        "halts": _encode_table(state.halts, limit),
        "backup_for": state.backup_for,
        "turn": None if state.turn is None else _encode_turn(state.turn),
        "ticket": state.ticket,
        "highest": state.highest,
        "is_ready": state.is_ready,
        **({"cordons": _encode_table(cordons, limit)} if cordons else {}),
    }


def decode(value: Any) -> State | None:
    """Parse a peer's published state. Return None if it is invalid."""
    try:
        return State(
            progress=_decode_table(value["progress"]),
            halts=_decode_table(value["halts"]),
            backup_for=clean(value["backup_for"]),
            turn=None if value["turn"] is None else _decode_turn(value["turn"]),
            ticket=number(value, "ticket"),
            highest=number(value, "highest"),
            is_ready=value["is_ready"] is True,
            cordon=_decode_table(value.get("cordons", {})).get("last"),
        )
    except KeyError, TypeError, ValueError, AttributeError, ProtocolError:
        return None


def _encode_table(table: Mapping[str, Progress], limit: int) -> dict[str, Any]:
    return {
        kind: {**asdict(each), "step": each.step.value, "reason": _shortened(each.reason, limit)}
        for kind, each in table.items()
    }


def _shortened(text: str, size: int) -> str:
    return text.encode(errors="replace")[:size].decode(errors="ignore")


def _decode_table(table: Any) -> dict[str, Progress]:
    return {
        clean(kind): Progress(
            clean(each["id"]),
            number(each, "attempt"),
            Step(each["step"]),
            clean(each["reason"], MAX_REASON),
            each["needs_drain"] is True,
        )
        for kind, each in islice(table.items(), MAX_KINDS)
    }


def _encode_turn(turn: Turn) -> dict[str, Any]:
    peers = {"machines": list(map(str, turn.machines)), "drained": list(map(str, turn.drained))}
    return {"phase": turn.phase.value, "kind": turn.kind, "id": turn.id, "attempt": turn.attempt, **peers}


def _decode_turn(turn: Any) -> Turn:
    machines, drained = (tuple(map(PeerId.parse, turn[name][:MAX_BATCH])) for name in ("machines", "drained"))
    return Turn(
        Phase(turn["phase"]), clean(turn["kind"]), clean(turn["id"]), number(turn, "attempt"), machines, drained
    )
