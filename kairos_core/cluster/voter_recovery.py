"""Recovery of a voter that has lost its promises and votes, or has an older disk, and keeps its identity.

The voter must not vote from ignorance: a vote that it has forgotten may have decided. So it is silent until `enough`
OTHER voters have promised a ballot (the barrier) above all that its lost self can have promised or voted for:

    step 1   open a barrier; when enough others have promised it, their promises show every ballot that our lost self
             voted for: whoever asked for that vote had enough promises for it, so one of these others had promised too
    step 2   open a second barrier above all of those; when enough others have promised it, each of them shows its
             vote, or can no longer vote below the barrier. Take the highest promise and the highest vote among them

So for each vote that our lost self gave: were it part of a decision, one of these others shows that decision, and we
now hold it. And as our promise is above all old ones, none of them is broken.

For a barrier all ballots count, also those above MAX_ROUND_LEAP: a voter that has forgotten its own highest round
cannot tell them from honest ones. So a member that claims the last rounds can keep the voter silent, but cannot make it
break a promise.

One step would not do, nor would "above all that is seen": the lost self may have promised a ballot that only its
proposer has seen, and this proposer would still count that promise. RECOVERY_GAP puts the barrier above those too.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from kairos_core.cluster.paxos import LAST_ROUND, MAX_ROUND_LEAP, Ballot, Ballots, Recovery, VoterRegister
from kairos_core.model import PeerId

RECOVERY_GAP = 1 << 32
"""Rounds between all that is seen and a barrier. A ballot that our lost self promised and that nobody here has seen is
at most so far ahead: a leader opens at most one round each ROUND_TIMEOUT. Raising it wastes rounds, of which there are
2^64; lowering it lets a network that was cut off for long overtake the barrier unseen."""


def is_outranked(state: Ballots, published: VoterRegister | None) -> bool:
    """Say whether our signed register in the ledger is ahead of the one on our disk: then the disk is an old copy.

    A register is saved before it is published, so nothing else can cause this.
    """
    if published is None:
        return False
    return state.register is None or published.encode()[0] > state.register.encode()[0]


def recover(
    me: PeerId, state: Ballots, registers: Mapping[PeerId, VoterRegister], seen: Iterable[Ballot], enough: int
) -> Ballots:
    """Return the next state of a voter in recovery; its barrier is to be published as a prepare.

    `registers` are those in the ledger; `enough` is the read quorum.
    """
    recovery = state.recovery
    if recovery is None:
        return state
    if recovery.barrier is None:
        return _raise_barrier(me, state, registers, seen)
    barrier, last = recovery.barrier, recovery.barrier.round + MAX_ROUND_LEAP
    others = [register for peer, register in registers.items() if peer != me and register.promised.round <= last]
    shown = [register for register in others if register.promised >= barrier]
    if len(shown) < enough:
        return state
    if recovery.step == 1:
        return _raise_barrier(me, state, registers, seen)
    # We did sign our registers in the ledger, and the one that an old disk still holds.
    ours = [register for register in (registers.get(me), state.register) if register is not None]
    votes = [register for register in (*shown, *ours) if register.ballot is not None]
    latest = max(votes, key=lambda register: register.ballot or register.promised, default=None)
    promised = max(register.promised for register in (*shown, *ours))
    register = VoterRegister(promised, latest.ballot, latest.value) if latest else VoterRegister(promised)
    rounds = max(state.max_round, promised.round)
    return replace(state, register=register, max_round=rounds, recovery=None)


def _raise_barrier(
    me: PeerId, state: Ballots, registers: Mapping[PeerId, VoterRegister], seen: Iterable[Ballot]
) -> Ballots:
    step = state.recovery.step + 1 if state.recovery else 1
    rounds = [ballot.round for ballot in seen] + [register.promised.round for register in registers.values()]
    barrier = Ballot(max([state.max_round, *rounds]) + RECOVERY_GAP, me)
    if barrier.round > LAST_ROUND:
        return state  # somebody has claimed the last rounds: silence is safe, and a new generation begins anew
    return replace(state, max_round=barrier.round, recovery=Recovery(barrier, step))
