"""The attack surfaces. The first byte of a fuzzer input selects one."""

from __future__ import annotations

from collections.abc import Callable

from hostile import attack
from unauthenticated import send_datagrams, send_line

SURFACES: tuple[Callable[[bytes], None], ...] = (send_line, send_datagrams, attack, attack, attack)
"""Most inputs go to the records, the most complex surface."""


def play(data: bytes) -> None:
    """Run a fuzzer input. Propagates exceptions of the code under test; a violated invariant raises AssertionError."""
    if data:
        SURFACES[data[0] % len(SURFACES)](data[1:])
