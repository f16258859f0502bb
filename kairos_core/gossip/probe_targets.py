"""Defines the order of probes. All nodes use the same order, so each round probes every live member. No I/O.

If each node shuffles independently, as in SWIM, a member goes unprobed for a whole turn with a chance of 1/e, and for
three with 5 %. Here the wall clock numbers the turns, and in each turn every node probes the member at the same
distance ahead of it in the ring. A round has each distance once, shuffled. If clocks or rings differ, only that
coordination is lost: each node still probes every member once per round.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from hashlib import blake2s

from kairos_core.gossip.membership import Membership, MemberState
from kairos_core.gossip.wire import Datagram, Life, Probe
from kairos_core.model import Address


def distances(turn: int, peers: int) -> tuple[int, ...]:
    """Return the positions of the members to probe, starting with the member for this turn.

    The others are fallbacks. Each position is an offset (0 to `peers` - 1) in the sorted ring of peers.
    """
    number, at = divmod(turn, peers)
    order = _round(number, peers)
    return order[at:] + order[:at]


@lru_cache(maxsize=8)
def _round(number: int, peers: int) -> tuple[int, ...]:
    return tuple(sorted(range(peers), key=lambda distance: blake2s(b"%d %d" % (number, distance)).digest()))


HELPERS = 3
"""Peers asked for an indirect probe (SWIM's k), at 4 datagrams each. More tolerate higher packet loss."""

MAX_RELAYS = 256
"""Maximum indirect probes in progress for other members. Bounds the memory that a member can make us use."""

MISSES_BEFORE_GUESS = 2
"""Unanswered probes of a new member until a neighbour is tried as its witness (a peer that can reach it); a census may
take half a minute to find one. A lower value adds datagrams when many machines start together and answer late."""

WITNESS_MISSES = 4
"""Unanswered probes of a dead member within which its witness is dropped. A higher value tolerates more loss."""


def ask_for_help(
    member: MemberState, nonce: int, send: Callable[[Datagram, Address], None], drawn: Iterable[MemberState] = ()
) -> None:
    """Ask other peers to probe a member on behalf of this node.

    The request goes to the peer that usually reaches the member (`member.witness`), and to the random peers in `drawn`.
    """
    for helper in dict.fromkeys((member.witness, *drawn)):
        if helper is not None and helper.alive and helper.address is not None:
            send(Probe(nonce, member.tag), helper.address)


def needs_witness(member: MemberState) -> bool:
    """Return True if the helper that has just reached a member should be asked in each of its probes from now on."""
    if member.witness is None:
        return not member.is_direct  # one lost ping is no reason
    return not member.witness.alive or member.misses > 0


def review_witness(member: MemberState, table: Membership) -> None:
    """Update which peer probes a member on behalf of this node.

    A new member that does not answer gets such a helper. A dead member loses its helper.
    """
    if member.life is Life.DEAD and member.misses % WITNESS_MISSES == 0:
        member.witness = None
    elif member.life is Life.UNKNOWN and member.witness is None and member.misses >= MISSES_BEFORE_GUESS:
        neighbour, _ = table.neighbours()
        if neighbour is not None:
            member.witness = neighbour.witness or neighbour
