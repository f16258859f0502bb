"""The ledger topic `fleet-backups`, in which each machine announces the newest backup that it stores.

    {"newest": signed record}
    a master adds: "interval" (if it takes backups), "error", "copy_error", "fetching" (until it has taken over the
    backups of former masters), "oldest" (the Unix time of its oldest backup), and the list of `KnownMasters`: "earlier"
    (former masters) and "until" (their last valid serials)

The whole catalogue is not in the ledger: `Backups.listing` asks the announcing machines for it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from kairos_core import ClusterInfo, JobHost, PeerId, ProtocolError
from kairos_fleet.backup.masters import KnownMasters
from kairos_fleet.backup.record import Record

TOPIC = "fleet-backups"
"""The topic in which each machine publishes the signed record of its newest backup."""


class Announcements:
    """The valid backup announcements in the ledger. Call `update` before reading the attributes."""

    def __init__(self, host: JobHost, masters: KnownMasters, scope: str) -> None:
        self.cluster: ClusterInfo | None = None
        self.newest: dict[PeerId, Record] = {}
        """The newest backup of each announcing machine."""
        self.of_masters: dict[PeerId, Mapping[str, Any]] = {}
        """The entries of the current masters."""
        self.version = 0
        """Increases with each change."""
        self._host = host
        self._masters = masters
        self._scope = scope
        self._entries: Mapping[PeerId, Mapping[str, Any]] = {}

    def update(self) -> None:
        """Read the ledger again. Fast if nothing has changed."""
        cluster = self._host.cluster
        entries = self._host.cluster_entries(TOPIC)
        if (cluster, entries) == (self.cluster, self._entries):
            return
        self.cluster = cluster
        self._entries = entries
        self.version = self.version + 1
        self.of_masters = {peer: entry for peer, entry in entries.items() if cluster and peer in cluster.masters}
        if cluster is not None:
            self._masters.observe(cluster)
        for entry in self.of_masters.values():
            self._masters.learn(entry.get("earlier"))
        if cluster is not None:
            # A serial is at least the time of its backup, so this also covers backups that this node has not seen.
            serial = max([int(time.time()), *(record.serial for record in self.newest.values())])
            self._masters.end_terms(cluster, serial, [entry.get("until") for entry in self.of_masters.values()])
        self.newest = {peer: record for peer, entry in entries.items() if (record := self.valid(entry.get("newest")))}

    def valid(self, value: object) -> Record | None:
        """Parse a backup's signed metadata. Return None unless a current or former master of this cluster signed it."""
        with suppress(ProtocolError):
            record = Record.from_json(value)
            if self.is_of_cluster(record):
                return record
        return None

    def is_of_cluster(self, record: Record) -> bool:
        """Return False for a backup of a non-member, or of a competing cluster, whose master may be ours now."""
        cluster = self.cluster
        listed_id = record.listed_in.partition("-")[2]
        if cluster is not None and record.generation >= cluster.generation and listed_id not in ("", cluster.id):
            return False
        return record.scope == self._scope and self._masters.trusts(record)

    def is_master(self, peer: PeerId) -> bool:
        """Return True if the peer is a master now."""
        return self.cluster is not None and peer in self.cluster.masters

    def holders(self, record: Record) -> list[PeerId]:
        """Return the machines that store a backup. Both the machine and the backup's master must report the copy."""
        versions = {peer: each for peer, each in self.newest.items() if each.blob == record.blob}
        latest = versions.get(record.master)
        return [peer for peer, each in versions.items() if peer in (each.master, *(latest or each).holders)]

    def best(self, *, of_current_masters: bool = False) -> Record | None:
        """Return the newest backup that is stored on an online machine, or else the newest backup in the ledger."""
        records = {each for each in self.newest.values() if not of_current_masters or self.is_master(each.master)}
        ranked = sorted(records, key=lambda record: record.rank, reverse=True)
        reachable = (record for record in ranked if any(map(self.is_reachable, self.holders(record))))
        return next(reachable, ranked[0] if ranked else None)

    def is_reachable(self, peer: PeerId) -> bool:
        """Return True if the peer is this machine or an online member of the network."""
        return self._host.is_online(peer)
