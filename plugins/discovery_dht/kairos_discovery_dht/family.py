"""The state that a DHT node keeps twice, because IPv4 and IPv6 are separate DHTs (BEP 32). No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from kairos_core import Address
from kairos_discovery_dht.pending_queries import PendingQueries
from kairos_discovery_dht.record_poller import RecordPoller


@dataclass(slots=True, kw_only=True)
class Family:
    """This node's state in the IPv4 or the IPv6 DHT."""

    is_ipv6: bool
    who: bytes
    """The ID of this node's record. A record holds one address, so each family has its own."""
    questions: PendingQueries
    bootstrap: Sequence[Address] = ()
    readings: dict[str, RecordPoller] = field(default_factory=dict)
    """The poller for each rendezvous name."""
    unanswered: int = 0
    """Lookups without a reply since the last reply."""
    replied_at: float = -inf

    @property
    def outside(self) -> Address | None:
        """This node's external address, as the DHT nodes of this address family report it."""
        return self.questions.reports.address

    def entrance(self, mapped: Address | None) -> Address | None:
        """Return the address to publish: the port mapping if the DHT sees the same IP, else the external address."""
        is_last = mapped is not None and self.outside is not None and mapped.host == self.outside.host
        return mapped if is_last else self.outside
