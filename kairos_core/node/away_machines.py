"""Describes the machines that the cluster still expects, although their ledger entries have expired. No I/O.

The masters report each such machine that has a Node in Kubernetes. That needs a running API, which is missing when the
lost machine is the only master. So every node also keeps the last `peers` entry of a master that is away, and publishes
it for bridges and new machines, with its author's signature:

    away-masters/<peer id>    [original, …]

A master that was replaced while it was offline has no Node, but is still a member. So the masters keep its entry in
their lists until it returns, or is removed or revoked.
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
    """Fills `View.away` and `View.lost_masters`, and publishes the descriptions that only this node may have."""

    def __init__(self, replica: Replica, network_id: str) -> None:
        self._replica = replica
        self._network_id = network_id
        self._originals: dict[PeerId, Entry] = {}
        self._lost: dict[PeerId, Entry] = {}
        self._is_master = False
        self._sources: object = None
        self._described: set[PeerId] = set()
        self._inputs: object = None
        self._view = View(me=replica.me)

    def view(self, view: View, masters: frozenset[PeerId], cluster_id: str) -> View:
        """Return the cluster state with the machines that are away. It is cached until something changes."""
        # A new machine chooses its name in the step in which it learns who the masters are.
        reports = [entry for entry in self._replica.entries(MASTER_REPORTS) if entry.author in masters or not masters]
        originals = {peer: entry for peer in masters - view.nodes.keys() if (entry := self._find_original(peer))}
        inputs = (view, reports, originals, masters, cluster_id, self._described_peers())
        if inputs != self._inputs:
            self._inputs = inputs
            lost = self._find_lost(view, masters, cluster_id)  # first, because it reads the earlier originals
            self._originals = originals
            self._lost = {node.peer: entry for node, entry in lost}
            self._is_master = view.me in masters
            away = self._describe(view, reports)
            lost_masters = {node.peer: node for node, _ in lost if node.peer not in away}
            self._view = replace(view, away=away, lost_masters=lost_masters) if away or lost_masters else view
            self._replica.names.away = {node.name for peer, node in away.items() if peer in self._view.known}
        return self._view

    def publish(self) -> None:
        """Publish the last entries of the masters that are away. Call this once the masters are known."""
        lost = sorted(self._lost.items()) if self._is_master else []
        raws = [entry.raw for _, entry in (*sorted(self._originals.items()), *lost)][:MAX_ORIGINALS]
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

    def _find_lost(self, view: View, masters: frozenset[PeerId], cluster_id: str) -> list[tuple[NodeEntry, Entry]]:
        """Return the former masters whose entries have expired, and that are still members."""
        peers = self._described | self._originals.keys() | self._lost.keys() if cluster_id else set()
        settled = (masters, view.nodes, view.alive, view.leave_requests, view.revoked)
        lost = []
        for peer in sorted(peers):
            entry = None if any(peer in each for each in settled) else self._find_original(peer)
            if entry and (node := read_node(entry, self._network_id)) and node.serves == cluster_id:
                lost.append((node, entry))
        return lost[:MAX_ORIGINALS]

    def _described_peers(self) -> set[PeerId]:
        """Return the machines that `_candidates` describes as masters. It is cached, because decoding takes time."""
        sources = (list(self._replica.entries(AWAY_MASTERS)), self._replica.last_expired)
        if sources != self._sources:
            self._sources = sources
            nodes = (read_node(each, self._network_id) for each in self._candidates() if each.bucket == PEERS)
            self._described = {node.peer for node in nodes if node and node.serves}
        return self._described

    def _find_original(self, master: PeerId) -> Entry | None:
        """Return the last `peers` entry of a master, from this node's own ledger if possible."""
        own = self._replica.ledger.held(PEERS, str(master)) or self._originals.get(master) or self._lost.get(master)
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
