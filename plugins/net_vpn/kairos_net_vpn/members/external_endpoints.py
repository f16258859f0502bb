"""Selects the endpoints at which peers outside the LAN can reach this node (the ledger field `seen`). No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from kairos_core import Address
from kairos_net_vpn.dataplane.messages import SetPeer, Stats

FIRST_QUERY_INTERVAL = 10.0
"""Seconds between the first two queries for the external endpoint. The interval then doubles."""

MAX_QUERY_INTERVAL = 600.0
"""The most seconds between two queries. Behind a symmetric NAT they never end, and cost up to 200 kB a day."""


@dataclass(slots=True)
class OutsideEndpoints:
    """This node's external endpoints, as DHT nodes and peers report them."""

    mirrored: Address | None = None
    """The endpoint that DHT nodes observed last."""
    reported: tuple[str, ...] = ()
    """The endpoints that peers observe."""
    seen: tuple[str, ...] = ()
    """The endpoints that this node has published."""

    def told(self, mapped: Address | None, own_hosts: Collection[str]) -> tuple[str, ...]:
        """Return this node's external (NAT) endpoints to publish in the ledger, without its local addresses.

        Peers read only the first few. A port forwarded by the router (`mapped`) comes first: only it is the same for
        all peers with any kind of NAT. Reports come last, because a peer that has lost the path cannot correct its own.
        """
        known = (str(endpoint) for endpoint in (mapped, self.mirrored, *self.reported) if endpoint is not None)
        return tuple(text for text in dict.fromkeys(known) if text.rpartition(":")[0].strip("[]") not in own_hosts)


class QuerySchedule:
    """Decides when to ask for the external endpoint again: while a peer outside the LAN has no direct path.

    A router forgets an unused port, and all ports when it restarts. It may then choose another one.
    """

    def __init__(self) -> None:
        self._lacking: set[bytes] = set()
        self._interval = FIRST_QUERY_INTERVAL
        self._due = 0.0

    def is_due(self, peers: Mapping[bytes, SetPeer], stats: Stats, silent: Collection[bytes], now: float) -> bool:
        """Return True if the caller should ask now. `silent` has the keys of the peers that do not answer."""
        direct = {peer.key for peer in stats.peers if peer.path == "direct" and peer.key not in silent}
        lacking = {key for key, peer in peers.items() if peer.keepalive and key not in direct}
        if lacking - self._lacking:
            self._interval = FIRST_QUERY_INTERVAL
            self._due = now
        self._lacking = lacking
        if not lacking or now < self._due:
            return False
        self._due = now + self._interval
        self._interval = min(2 * self._interval, MAX_QUERY_INTERVAL)
        return True
