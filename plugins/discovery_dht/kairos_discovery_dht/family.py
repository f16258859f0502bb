"""The state that a node keeps for each address family: IPv4 and IPv6 are separate DHTs (BEP 32). Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from kairos_core import Address
from kairos_discovery_dht.pending_queries import Questions
from kairos_discovery_dht.record_poller import Reading

BLOCKED_AFTER = 2
"""Lookups in a row without any reply, after which UDP counts as blocked. Raising it says so later, and errs less."""


@dataclass(slots=True, kw_only=True)
class Family:
    """This node in the DHT of one address family."""

    is_ipv6: bool
    who: bytes
    """The name of this node's record. A record holds one address, so each family has its own."""
    questions: Questions
    bootstrap: Sequence[Address] = ()
    readings: dict[str, Reading] = field(default_factory=dict)
    """By rendezvous name."""
    unanswered: int = 0
    """Lookups without a reply since the last reply."""

    @property
    def outside(self) -> Address | None:
        """Our external address, as the nodes of this family see it."""
        return self.questions.reports.address

    def entrance(self, mapped: Address | None) -> Address | None:
        """Return the address at which members reach us: the router's mapping, if no further NAT is in front of it."""
        is_last = mapped is not None and self.outside is not None and mapped.host == self.outside.host
        return mapped if is_last else self.outside
