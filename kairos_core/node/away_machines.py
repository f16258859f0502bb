"""Describes the machines that the cluster still expects, although their ledger entries have expired. No I/O.

The masters report each such machine that has a Node in Kubernetes. That needs a running API, which is missing when the
lost machine is the only master. So every node also keeps the last `peers` entry of a master that is away, and publishes
it for bridges and new machines, with its author's signature:

    away-masters/<peer id>    [original, …]
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from kairos_core.cluster.view import NodeEntry, View
from kairos_core.cluster.view_rows import read_node
from kairos_core.errors import ProtocolError
from kairos_core.health.master_reports import MasterReport
from kairos_core.ledger.buckets import AWAY_MASTERS, MASTER_REPORTS, PEERS
from kairos_core.ledger.entry import Entry, decode_entry, is_authentic
from kairos_core.model import PeerId
from kairos_core.node.replica import Replica

MAX_ORIGINALS = 8
"""Maximum masters in one node's entry. etcd recommends at most seven members."""


class AwayMachines:
    """Fills `View.away`, and publishes the descriptions that only this node may have."""

    def __init__(self, replica: Replica, network_id: str) -> None:
        self._replica = replica
        self._network_id = network_id
        self._originals: dict[PeerId, Entry] = {}
        self._inputs: object = None
        self._view = View(me=replica.me)

    def view(self, view: View, masters: frozenset[PeerId]) -> View:
        """Return the cluster state with the machines that are away. It is cached until something changes."""
        # A new machine chooses its name in the step in which it learns who the masters are.
        reports = [entry for entry in self._replica.entries(MASTER_REPORTS) if entry.author in masters or not masters]
        originals = {peer: entry for peer in masters - view.nodes.keys() if (entry := self._find_original(peer))}
        inputs = (view, reports, originals)
        if inputs != self._inputs:
            self._inputs = inputs
            self._originals = originals
            away = self._describe(view, reports)
            self._view = replace(view, away=away) if away else view
            self._replica.names.away = {node.name for peer, node in away.items() if peer in self._view.known}
        return self._view

    def publish(self) -> None:
        """Publish the last entries of the masters that are away. Call this once the masters are known."""
        raws = [entry.raw for _, entry in sorted(self._originals.items())[:MAX_ORIGINALS]]
        key = str(self._replica.me)
        if raws or self._replica.get(AWAY_MASTERS, key):
            self._replica.publish_or_log(AWAY_MASTERS, key, raws or None)

    def _describe(self, view: View, reports: list[Entry]) -> dict[PeerId, NodeEntry]:
        online = [entry for entry in reports if entry.author in view.alive]  # the others' reports may be outdated
        away = {
            peer: NodeEntry(peer, name, node=name)
            for entry in online or reports
            for peer, name in MasterReport.decode(entry.content).expired.items()
        }
        for peer, entry in self._originals.items():
            if node := read_node(entry, self._network_id):
                away[peer] = node
        return {peer: node for peer, node in away.items() if peer not in view.nodes and peer not in view.alive}

    def _find_original(self, master: PeerId) -> Entry | None:
        """Return the last `peers` entry of a master, from this node's own ledger if possible."""
        own = self._replica.ledger.held(PEERS, str(master)) or self._originals.get(master)
        if own is not None:
            return None if own.is_deleted else own
        found = (each for each in self._candidates() if (each.bucket, each.author) == (PEERS, master))
        latest_first = sorted(set(found), key=lambda each: each.hlc, reverse=True)
        return next((each for each in latest_first if is_authentic(each, self._replica.ledger.network)), None)

    def _candidates(self) -> Iterator[Entry]:
        """Yield the entries that have expired here, and the originals in this node's and others' lists."""
        expired = self._replica.last_expired
        yield from expired
        for entry in (*self._replica.entries(AWAY_MASTERS), *expired):
            if entry.bucket == AWAY_MASTERS and isinstance(entry.content, list):
                for raw in entry.content[:MAX_ORIGINALS]:
                    with suppress(ProtocolError):
                        if isinstance(raw, bytes):
                            yield decode_entry(raw, self._replica.ledger.network)
