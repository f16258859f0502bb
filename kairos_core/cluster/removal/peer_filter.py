"""Hides peers from ledger readers: a hidden peer is not listed, holds no lease and gets no secret. No I/O.

Its entries stay in the ledger until they expire, so digests agree with nodes that do not hide it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from kairos_core.cluster.view import View
from kairos_core.ledger.buckets import VALUES, Policy, policy_of
from kairos_core.ledger.entry import Entry
from kairos_core.model import PeerId, Role
from kairos_core.trust.signed_orders import REVOKE

REMOVED = "removed"
"""The reason for hiding an offline machine that an administrator has removed; see `leave_requests`."""


class PeerFilter:
    """The peers whose ledger entries this node hides from its readers. A node never hides itself."""

    def __init__(self, me: PeerId) -> None:
        self.hidden: frozenset[PeerId] = frozenset()
        self._me = me
        self._by_reason: dict[str, frozenset[PeerId]] = {}

    def hide(self, reason: str, peers: Iterable[PeerId]) -> bool:
        """Set the peers that are hidden for one reason; return True if the set of hidden peers has changed."""
        before = self.hidden
        self._by_reason[reason] = frozenset(peers) - {self._me}
        self.hidden = frozenset().union(*self._by_reason.values())
        return self.hidden != before

    def entries(self, entries: Iterable[Entry]) -> Iterable[Entry]:
        """Return the given ledger entries without those that hidden peers wrote.

        Entries in shared buckets are kept, except for values that a revoked machine wrote.
        """
        if not self.hidden:
            return entries
        return (
            each
            for each in entries
            if each.author not in self.hidden
            or (policy_of(each.bucket) is Policy.LWW and not self.is_revoked_value(each))
        )

    def is_revoked_value(self, entry: Entry) -> bool:
        """Return whether an entry is a value, such as a DNS record, that a revoked machine wrote."""
        return entry.bucket == VALUES and entry.author in self._by_reason.get(REVOKE, ())

    def view(self, view: View) -> View:
        """Return the cluster state without the hidden peers. Hidden peers still count as possible voters.

        A hidden peer's vote counts if a visible node has cast the same vote, because that node may have relied on it.
        Assignments are kept: the current masters may have been assigned by a peer that is now hidden.
        """
        hidden = self.hidden
        if not hidden:
            return view
        votes = {(each.ballot, each.value) for each in self._rows(view.registers).values()}
        return replace(
            view,
            hidden_voters=view.voters() & hidden,
            hidden_votes={p: r for p, r in view.registers.items() if p in hidden and (r.ballot, r.value) in votes},
            overrides={**view.overrides, **dict.fromkeys(view.revoked, Role.NONE)},
            alive=view.alive - hidden,
            nodes=self._rows(view.nodes),
            removed={peer: view.nodes[peer] for peer in self._by_reason.get(REMOVED, ()) if peer in view.nodes},
            away=self._rows(view.away),
            lost_masters=self._rows(view.lost_masters),
            reports=self._rows(view.reports),
            prepares=self._rows(view.prepares),
            registers=self._rows(view.registers),
            proposals=self._rows(view.proposals),
            claims=self._rows(view.claims),
            ages=self._rows(view.ages),
            verdicts=self._rows(view.verdicts),
            servers=tuple(server for server in view.servers if server.peer not in hidden),
            departures={place: row for place, row in view.departures.items() if place[-1] not in hidden},
            farewells={place: row for place, row in view.farewells.items() if place[-1] not in hidden},
        )

    def _rows[Row](self, table: Mapping[PeerId, Row]) -> Mapping[PeerId, Row]:
        return {peer: row for peer, row in table.items() if peer not in self.hidden}
