"""The calendar of an ageing cluster: how the time passes, and what the operator does. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

HOUR = 3600
DAY = 24 * HOUR
YEAR = 365 * DAY

LONG_JUMP = 12 * DAY
"""Each jump costs about a second of CPU. An application's certificate is renewed in its last 30 days."""

NEW_IMAGE = "new-image"
"""The move that pushes the next build of the application. All other moves are steps of the lifecycle test."""


@dataclass(frozen=True, slots=True)
class Period:
    """Seconds in which the laptop is off, and the moves of the operator who then returns."""

    seconds: float
    moves: Sequence[str] = ()
    jump: float = LONG_JUMP
    has_power: bool = True  # without it, all machines are off too


FIRST_YEAR = (
    Period(60 * DAY, ("upgrade-kubernetes", NEW_IMAGE)),
    Period(60 * DAY, ("write", "upgrade-kairos", "rotate", NEW_IMAGE)),
    Period(60 * DAY, ("volume-backup", "replace", NEW_IMAGE)),
    Period(60 * DAY, ("upgrade-kubernetes", "upgrade-kairos", NEW_IMAGE)),
    Period(6 * DAY, jump=HOUR),
    Period(119 * DAY, ("write", NEW_IMAGE)),
)
"""Each jump gives one backup, and a volume's repository grows until it is pruned after 200 of them.

The hourly jumps bring that moment into the second year. If pruning fails, the third year then has a higher peak.
"""

LATER_YEAR = (
    Period(120 * DAY, ("write", NEW_IMAGE)),
    Period(6 * DAY, jump=18 * HOUR),  # ledger entries last a day, so these jumps expire none
    Period(1 * DAY, jump=HOUR),
    Period(84 * DAY, ("rotate", NEW_IMAGE)),
    Period(84 * DAY, ("upgrade-kubernetes",)),
    Period(70 * DAY, ("write", NEW_IMAGE)),
)
"""All later years are alike, so that their sizes can be compared. No agent restarts, because that would hide a leak.

For the 420 days before the first of these upgrades, the operator does not restart Kubernetes either.
"""

BRIEF_LIFE = (Period(200 * DAY, jump=40 * DAY), Period(200 * DAY, jump=40 * DAY))
"""The cheapest calendar in which all certificates must be renewed. With longer jumps, some would expire first."""

_YEARLY = ("replace-oldest", "upgrade-kubernetes", "upgrade-kairos", NEW_IMAGE)
_JUMP = 40 * DAY  # as in the brief life

DECADE = (
    Period(YEAR, (*_YEARLY, "write"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "rotate"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "new-laptop"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "volume-restore", "renew-https"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "replace-key", "renew-https"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "apply"), jump=_JUMP),
    Period(YEAR, _YEARLY, jump=YEAR, has_power=False),
    Period(YEAR, (*_YEARLY, "notify"), jump=_JUMP),
    Period(YEAR, (*_YEARLY, "write", "renew-https"), jump=_JUMP),
    Period(YEAR - 100 * DAY, _YEARLY, jump=_JUMP),
)
"""Ten years, in which each of four machines is replaced at least twice.

The CA for HTTPS must be signed again in the last of its five years, and for a new operator key.
The last year ends 100 days before the CAs of Kubernetes do. The fake k3s cannot replace them.
"""


def calendar_of(years: int) -> list[Period]:
    """Return the periods of that many years."""
    return [*FIRST_YEAR, *LATER_YEAR * (years - 1)]
