"""Recovers a Paxos voter whose saved promises and votes are lost or outdated, but whose identity is unchanged.

A forgotten vote may be part of a decision. So the voter does not vote until `enough` OTHER voters have promised a
ballot (the barrier) above every ballot that it can have promised or voted for before the loss:

    step 1   open a barrier. Once enough others have promised it, their promises cover every ballot that this voter
             voted for: its proposer had a quorum of promises, which includes one of these others
    step 2   open a second barrier above all of those. Once enough others have promised it, each of them shows its
             vote, or can no longer vote below the barrier. Adopt the highest promise and the highest vote among them

So if a forgotten vote was part of a decision, one of these others shows that decision, and this voter now holds it. Its
new promise is above all its old ones, so none of them is broken.

A barrier takes all ballots into account, even those beyond MAX_ROUND_LEAP: a voter that has lost its own highest round
cannot tell them from honest ones. So a member that claims the last rounds can stop the voter from voting, but cannot
make it break a promise.

Neither a single step nor a barrier just above the visible ballots would be safe: the voter may have promised a ballot
that only its proposer has seen, and that proposer still counts the promise. RECOVERY_GAP covers those ballots.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from kairos_core.cluster.election.paxos import LAST_ROUND, MAX_ROUND_LEAP, Ballot, Ballots, Recovery, VoterRegister
from kairos_core.model import PeerId

RECOVERY_GAP = 1 << 32
"""Rounds between the highest visible ballot and a barrier. A ballot promised before the state loss but not visible here
is at most this far ahead, because a leader opens at most one round per ROUND_TIMEOUT. A larger gap wastes rounds (there
are 2^64); a smaller one lets a long-isolated partition overtake the barrier unnoticed."""


def is_outranked(state: Ballots, published: VoterRegister | None) -> bool:
    """Return True if the ledger has a newer Paxos state for this node than its disk, so the disk is an old copy.

    A register is saved before it is published, so nothing else can cause this.
    """
    if published is None:
        return False
    return state.register is None or published.encode()[0] > state.register.encode()[0]


def recover(
    me: PeerId, state: Ballots, registers: Mapping[PeerId, VoterRegister], seen: Iterable[Ballot], enough: int
) -> Ballots:
    """Run one step of recovering lost Paxos votes. The caller must publish the returned ballot as a Paxos prepare.

    `registers` are those in the ledger; `enough` is the read quorum.
    """
    recovery = state.recovery
    if recovery is None:
        return state
    if recovery.barrier is None:
        return _raise_barrier(me, state, registers, seen)
    barrier = recovery.barrier
    last = recovery.barrier.round + MAX_ROUND_LEAP
    others = [register for peer, register in registers.items() if peer != me and register.promised.round <= last]
    shown = [register for register in others if register.promised >= barrier]
    if len(shown) < enough:
        return state
    if recovery.step == 1:
        return _raise_barrier(me, state, registers, seen)
    # Our own register in the ledger, and the one on an old disk, are still valid.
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
        return state  # a member has claimed the last rounds: not voting is safe, and a new generation resets them
    return replace(state, max_round=barrier.round, recovery=Recovery(barrier, step))
