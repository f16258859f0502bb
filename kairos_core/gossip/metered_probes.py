"""The slower schedule of probes between two members of which at least one is on a metered link. No I/O.

Only the pause between probes grows. All timeouts stay, and no node expects to be probed, so members that do not know
this schedule work with those that do.

The probes also keep the NAT mapping between two members open. So the order is fixed, and the two probe each other half
a round apart. In a larger network the pause shrinks, so that half a round stays below CONTACT_INTERVAL.
"""

from __future__ import annotations

from math import ceil

MAX_INTERVAL = 5.0
"""Seconds between probes in a small network. A higher value saves little more, and detects failures later."""

MIN_INTERVAL = 1.5
"""Seconds between probes below which the usual schedule applies, since little would be saved."""

CONTACT_INTERVAL = 18.0
"""Maximum seconds between two probes of a pair of members. Some NATs drop an idle mapping after 20 s. Probes from
outside would then be lost, and the member would become a suspect."""


def metered_turn(unix_now: float, peers: int) -> tuple[int, int] | None:
    """Return the number of the current turn, and the position in the ring of the member to probe in it.

    Returns None if the network is too large for a slower schedule. `peers` is at least 1.
    """
    half = ceil(peers / 2)
    interval = min(MAX_INTERVAL, CONTACT_INTERVAL / half)
    if interval < MIN_INTERVAL:
        return None
    turn = int(unix_now / interval)
    is_second_half, distance = divmod(turn % (2 * half), half)
    if is_second_half:
        return turn, peers - 1 - distance
    return turn, distance
