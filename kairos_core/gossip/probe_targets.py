"""The order in which a node probes the living: one that all nodes share, so that each is probed in every turn. Pure.

Where each node shuffles for itself, as in SWIM, a member goes unprobed for a whole turn with a chance of 1/e, and for
three with 5 %. Here the wall clock numbers the turns, and in each turn every node probes the member that is the same
number of places ahead of it in the ring. A round has each such distance once, shuffled. Nodes whose clocks or rings
differ only lose that agreement: each still probes every member once a round.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from hashlib import blake2s

from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.wire import Datagram, Life, Probe
from kairos_core.model import Address


def distances(turn: int, peers: int) -> tuple[int, ...]:
    """Return each distance from 0 to `peers` - 1 once: that of this turn, then those to take if its member is busy."""
    number, at = divmod(turn, peers)
    order = _round(number, peers)
    return order[at:] + order[:at]


@lru_cache(maxsize=8)
def _round(number: int, peers: int) -> tuple[int, ...]:
    return tuple(sorted(range(peers), key=lambda distance: blake2s(b"%d %d" % (number, distance)).digest()))


HELPERS = 3
"""Peers asked to ping one that does not answer us (SWIM's k). Raising it tells a bad link from a dead peer with
more loss, and costs 4 datagrams for each."""

MAX_RELAYS = 256
"""Probes under way for other members. Stops a member from filling our memory with them."""

MISSES_BEFORE_GUESS = 2
"""Unanswered probes of a new member until a neighbour is tried as its witness: a census may take half a minute to name
one. Lowering it adds datagrams where many machines start at once and answer late."""

WITNESS_MISSES = 4
"""Unanswered probes of a dead member within which its witness is given up. Raising it bears more loss."""


def ask_for_help(
    member: MemberState, nonce: int, send: Callable[[Datagram, Address], None], drawn: Iterable[MemberState] = ()
) -> None:
    """Ask a member's witness, and the peers drawn at random, to ping it; each once."""
    for helper in dict.fromkeys((member.witness, *drawn)):
        if helper is not None and helper.alive and helper.address is not None:
            send(Probe(nonce, member.tag), helper.address)


def review_witness(member: MemberState, table: Membership) -> None:
    """Guess a witness for a new member that has missed a probe, and give up that of a dead one."""
    if member.life is Life.DEAD and member.misses % WITNESS_MISSES == 0:
        member.witness = None
    elif member.life is Life.UNKNOWN and member.witness is None and member.misses >= MISSES_BEFORE_GUESS:
        neighbour, _ = table.neighbours()
        if neighbour is not None:
            member.witness = neighbour.witness or neighbour
