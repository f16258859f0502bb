"""Tracks the members that a discovery lists but that have not answered, and decides how long to wait for them.

Behind NAT, a member can answer only after it has read this node's address too. Until then this node looks alone, and
must neither create a cluster nor tell the user that there is none. A record may also outlive its machine, so the wait
is bounded.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice
from math import inf

from kairos_core.cluster.election.rounds import Wait
from kairos_core.model import Address

ANSWER_TIMEOUT = 170.0
"""Seconds to wait for listed members. Those on metered links read the public DHT every 150 s. A higher value delays a
new cluster for longer if the token was used shortly before."""

SYNC_TIME = 15.0
"""The most seconds to wait for the ledger after the last listed member has answered."""

MAX_LISTED = 64
"""Addresses that are kept for one source."""

MAX_NAMED = 3
"""Addresses that a message names."""


class ListedMembers:
    """The reports of all discoveries of one node. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._unanswered: dict[str, frozenset[Address]] = {}  # by source; empty while the source is being read
        self._deadline = -inf
        self._synced_at = -inf

    def report(self, source: str, addresses: Collection[Address] | None, now: float) -> None:
        """Replace the addresses of a source. None means that the source has not been read yet."""
        if not self._unanswered and now >= self._synced_at:
            self.restart(now)
        if self._unanswered.pop(source, None):
            self._synced_at = now + SYNC_TIME
        if addresses is None or addresses:
            self._unanswered[source] = frozenset(islice(addresses or (), MAX_LISTED))

    def restart(self, now: float) -> None:
        """Give the listed members their whole time again."""
        self._deadline = now + ANSWER_TIMEOUT

    def describe(self) -> str:
        """Return a sentence that names the listed members that have not answered, or "" if there are none."""
        sentences = (_describe(source, addresses) for source, addresses in self._unanswered.items() if addresses)
        return "; ".join(sentences)

    def wait(self, now: float) -> Wait | None:
        """Return the reason to wait before concluding that there are no other members, or None."""
        if now >= self._deadline:
            return None
        if described := self.describe():
            return Wait(self._deadline, described)
        if self._unanswered:
            return Wait(self._deadline, f"looking for other members in {min(self._unanswered)}")
        if now < self._synced_at:
            return Wait(
                min(self._synced_at, self._deadline), "reading the ledger of the other members", is_for_ledger=True
            )
        return None


def _describe(source: str, addresses: Collection[Address]) -> str:
    named = sorted(map(str, addresses))[:MAX_NAMED]
    if len(addresses) == 1:
        return f"{source} lists a member that does not answer ({named[0]})"
    if len(addresses) > MAX_NAMED:
        named.append("...")
    return f"{source} lists {len(addresses)} members that do not answer ({', '.join(named)})"
