"""Chooses the members that ping a silent one for this node: some at random (SWIM, section 3.1), and its witness.

Two machines behind NATs may never reach each other, while a third reaches both. SWIM asks for help only for the living,
so they would stay dead to each other. A witness is a peer whose census has shown that a member lives for it and not for
us. Where all reach each other nobody keeps a witness, and nothing more is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kairos_core.model import Address
from kairos_core.protocol.membership import Membership, MemberState
from kairos_core.protocol.wire import Datagram, Life, Probe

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
