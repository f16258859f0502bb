"""Runs Paxos over the ledger to elect the node that initialises a new cluster (the first master).

Every message is an entry that one node writes and that only grows, so gossip may lose, repeat and reorder them:

    prepares/<network id>/<generation>/<peer>     the highest ballot that a proposer has opened
    registers/<network id>/<generation>/<peer>    the promise and the last vote of a voter; a vote is this signed entry
    proposals/<network id>/<generation>/<peer>    the value that a proposer asks votes for

`q` votes for one ballot decide. A proposer reads the registers of at least `q` voters, and of so many that any `q`
of the voters it knows would be seen: |R| + q > N (Howard et al. 2016, "Flexible Paxos"). With at most 2q - 1
voters two decisions are impossible; beyond that, as long as the proposer knows of all who may vote.
Source of the protocol: Lamport 2001, "Paxos Made Simple". No step reads a clock. `voter_recovery` restores a voter
that has lost its state.

A node ignores a ballot more than MAX_ROUND_LEAP rounds above all that it has opened or promised itself, as if it had
not come: it neither promises nor votes for that ballot, nor opens one above it, nor counts a register that has promised
it. Otherwise one member could end all elections by opening the last round. Safety does not depend on delivery: a
promise that is not given and a register that is not counted leave fewer votes and fewer promises, and a proposer still
waits for its whole quorum of registers that it does count. The number of voters still includes all nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from kairos_core.model import PeerId

_BALLOT = 40

LAST_ROUND = (1 << 64) - 1

MAX_ROUND_LEAP = 1 << 40
"""How many rounds above our own highest a ballot may be and still count. Honest ballots rise by one per second, and by
2^33 when a voter recovers from state loss. A higher limit lets a malicious member exhaust the 2^64 rounds with fewer
entries (now 2^24 in sequence, ten days at an author's rate limit); a lower one locks new nodes out of an election after
fewer recoveries (now over 100)."""


@dataclass(frozen=True, slots=True, order=True)
class Ballot:
    """A Paxos ballot: a round number and its proposer. Ballots are ordered, and two proposers never share one."""

    round: int
    peer: PeerId

    def encode(self) -> bytes:
        """Encode the ballot as 40 bytes that sort in the same order as the ballots."""
        return self.round.to_bytes(8) + self.peer.public_key

    @classmethod
    def decode(cls, raw: bytes) -> Ballot:
        """Decode a ballot from bytes. Raises ValueError."""
        if len(raw) != _BALLOT:
            raise ValueError(f"the Paxos ballot has {len(raw)} bytes, but must have {_BALLOT}")
        return cls(int.from_bytes(raw[:8]), PeerId(raw[8:]))


@dataclass(frozen=True, slots=True)
class Continuation:
    """Marks a cluster change, such as a restore, that keeps the existing cluster instead of electing a new one."""

    origin: str = ""  # the ID of the latest restore; "" if the cluster was never restored
    is_paused: bool = False  # all API servers are stopped

    @classmethod
    def decode(cls, content: Mapping[str, Any]) -> Continuation:
        """Decode a cluster's restore ID and pause flag from a ledger value. Raises ValueError, KeyError, TypeError."""
        origin = content["origin"]
        if not (isinstance(origin, str) and len(origin) <= 64 and (origin.isalnum() or not origin)):
            raise ValueError("the ID of a restore must have at most 64 letters and digits")
        return cls(origin, content["paused"] is True)


@dataclass(frozen=True, slots=True)
class Decision:
    """The election result: the cluster ID, the first master and its disk ID (incarnation), and the HA masters."""

    cluster_id: str
    init: PeerId
    incarnation: str
    ha: tuple[PeerId, ...] = ()
    masters: int | None = None  # HA masters wanted beside the initialiser; None: no HA at all
    generation: int = 1
    seen: int = 0  # live nodes when it was first proposed
    round: int = 0  # the round in which it was first proposed
    continues: Continuation | None = None

    @property
    def origin(self) -> str:
        """The ID of the cluster's most recent restore from a snapshot, or "" if it was never restored."""
        return self.continues.origin if self.continues else ""

    @property
    def is_paused(self) -> bool:
        """True if the masters must keep their API servers stopped."""
        return self.continues is not None and self.continues.is_paused

    def encode(self) -> dict[str, Any]:
        continues = {"continues": {"origin": self.origin, "paused": self.is_paused}} if self.continues else {}
        return {
            "cluster_id": self.cluster_id,
            "init": self.init.public_key,
            "incarnation": self.incarnation,
            "ha": [peer.public_key for peer in self.ha],
            "masters": self.masters,
            "generation": self.generation,
            "seen": self.seen,
            "round": self.round,
            **continues,
        }

    @classmethod
    def decode(cls, content: Mapping[str, Any]) -> Decision:
        """Decode an election result from a ledger value. Raises ValueError, KeyError or TypeError."""
        cluster_id = content["cluster_id"]
        incarnation = content["incarnation"]
        if not (isinstance(cluster_id, str) and 0 < len(cluster_id) <= 64 and isinstance(incarnation, str)):
            raise ValueError("the election result has no valid cluster id or incarnation id")
        ha = tuple(PeerId(raw) for raw in content["ha"][:64])
        masters = content["masters"]
        counts = (content["generation"], content["seen"], content["round"])
        if not (masters is None or type(masters) is int) or not all(type(count) is int for count in counts):
            raise ValueError("the election result has a non-integer master count, generation, node count or round")
        continues = Continuation.decode(content["continues"]) if "continues" in content else None
        return cls(cluster_id, PeerId(content["init"]), incarnation, ha, masters, *counts, continues=continues)


@dataclass(frozen=True, slots=True)
class VoterRegister:
    """A Paxos voter's state: the ballot that it has promised (it rejects lower ones) and its last vote."""

    promised: Ballot
    ballot: Ballot | None = None
    value: Decision | None = None

    def encode(self) -> list[Any]:
        """Encode the voter's state as a ledger value `[rank, value]`. Each promise or vote raises the rank."""
        voted = self.ballot.encode() if self.ballot else bytes(_BALLOT)
        return [self.promised.encode() + voted, self.value.encode() if self.value else None]

    @classmethod
    def decode(cls, rank: bytes, value: Mapping[str, Any] | None) -> VoterRegister:
        """Decode a voter's register from a ledger value. Raises ValueError, KeyError or TypeError."""
        promised = Ballot.decode(rank[:_BALLOT])
        if not any(rank[_BALLOT:]):
            return cls(promised)
        if value is None:
            raise ValueError("the stored election vote has a ballot but no value")
        return cls(promised, Ballot.decode(rank[_BALLOT:]), Decision.decode(value))


@dataclass(frozen=True, slots=True)
class Recovery:
    """The progress of a voter that is recovering from state loss; see `voter_recovery`."""

    barrier: Ballot | None = None
    step: int = 0


@dataclass(frozen=True, slots=True)
class Ballots:
    """A node's durable Paxos state, as voter and proposer. Save it (fsync) before publishing entries based on it."""

    register: VoterRegister | None = None
    max_round: int = 0
    decided: Decision | None = None
    recovery: Recovery | None = None  # not None: neither promise nor vote


@dataclass(frozen=True, slots=True)
class Round:
    """The Paxos ballot that this node is leading as proposer. It is kept only in memory."""

    ballot: Ballot
    started: float  # monotonic seconds
    patience: float  # seconds after which another round is opened, if this one was superseded
    proposed: bool = False


def vote(state: Ballots, prepares: Iterable[Ballot], proposals: Iterable[tuple[Ballot, Decision]]) -> Ballots:
    """Return a voter's next state: it promises the highest ballot, and votes for the highest proposal."""
    if state.recovery is not None:
        return state
    register = state.register
    last = state.max_round + MAX_ROUND_LEAP
    for ballot in prepares:
        if ballot.round <= last and (register is None or ballot > register.promised):
            register = replace(register, promised=ballot) if register else VoterRegister(ballot)
    for ballot, value in sorted(proposals, key=lambda proposal: proposal[0]):
        if ballot.round > last:
            break
        if register is None or (ballot >= register.promised and ballot != register.ballot):
            register = VoterRegister(ballot, ballot, value)
    if register is state.register:
        return state
    assert register is not None
    return replace(state, register=register, max_round=max(state.max_round, register.promised.round))


def next_ballot(me: PeerId, state: Ballots, seen: Iterable[Ballot]) -> Ballot:
    """Return a Paxos ballot that is higher than all known ballots.

    Ballots more than MAX_ROUND_LEAP rounds ahead are ignored. The result may exceed LAST_ROUND.
    """
    last = state.max_round + MAX_ROUND_LEAP
    return Ballot(max([state.max_round, *(ballot.round for ballot in seen if ballot.round <= last)]) + 1, me)


def supersedes(ballot: Ballot, ours: Ballot) -> bool:
    """Return True if a ballot is above ours, by at most MAX_ROUND_LEAP rounds."""
    return ballot > ours and ballot.round <= ours.round + MAX_ROUND_LEAP


def propose(round: Round, registers: Mapping[PeerId, VoterRegister], quorum: int, wanted: Decision) -> Decision | None:
    """Return the value to propose under this node's ballot, or None until enough voters have promised that ballot.

    `quorum` is how many registers must be read; `wanted` is our own value, used only where none can have been
    decided before.
    """
    last = round.ballot.round + MAX_ROUND_LEAP
    promised = [register for register in registers.values() if round.ballot <= register.promised]
    heard = [register for register in promised if register.promised.round <= last]
    if len(heard) < quorum or any(register.promised > round.ballot for register in heard):
        return None  # too few, or a voter has promised another ballot and will not vote for ours
    votes = [r for r in heard if r.ballot is not None and r.value is not None]
    latest = max(votes, key=lambda r: r.ballot or round.ballot, default=None)
    return latest.value if latest else wanted


def decided(registers: Mapping[PeerId, VoterRegister], quorum: int) -> Decision | None:
    """Return the election result if a quorum has voted for it, otherwise None; see `proven`."""
    return next((value for _, value in proven(registers, quorum)), None)


def proven(registers: Mapping[PeerId, VoterRegister], quorum: int) -> list[tuple[Ballot, Decision]]:
    """Return the Paxos proposals that have won: each has a quorum of signed votes under a single ballot.

    An honest ballot has one value; a malicious vote for another value under that ballot is counted separately.
    """
    votes = Counter((each.ballot, each.value) for each in registers.values() if each.ballot and each.value)
    return [proposal for proposal, count in votes.items() if count >= quorum]


def read_quorum(quorum: int, voters: int) -> int:
    """Return how many voters a Paxos proposer must hear from, so that they overlap with every possible quorum."""
    return max(quorum, voters - quorum + 1)
