"""Tracks the backups stored on this machine, whether master or not, and announces the newest one in the ledger."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

from kairos_core import JobHost
from kairos_fleet.backup.announcements import TOPIC, Announcements
from kairos_fleet.backup.catalogue import Catalogue
from kairos_fleet.backup.masters import KnownMasters
from kairos_fleet.backup.record import Break, Record
from kairos_fleet.definition.backups import BackupDefinition
from kairos_fleet.storage import Blobs
from kairos_sdk.errors import OperationError
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.peers.entries import publish_entry
from kairos_sdk.retention import RetentionSettings

logger = logging.getLogger(__name__)


class Holdings:
    """Tracks the backups on this machine, and the backups that all machines announce in the ledger.

    The name of `directory` (the scope) identifies the network and the cluster that the backups belong to.
    """

    def __init__(
        self, host: JobHost, blobs: Blobs, directory: Path, definition: BackupDefinition, retention: RetentionSettings
    ) -> None:
        self.host = host
        self.blobs = blobs
        self.retention = retention
        self.directory = directory
        self.scope = directory.name
        self.work_directory = directory / "work"
        delete_tree(self.work_directory, ignore_errors=True)  # a power cut may have left an unencrypted snapshot
        self.catalogue = Catalogue(directory / "records", blobs.store, retention)
        self.masters = KnownMasters(directory / "masters.json")
        self.announcements = Announcements(host, self.masters, self.scope)
        self.announcements.update()
        self.master_report: Mapping[str, object] = {}
        """The fields that this machine adds to its announcement while it is a master."""
        self.outside: Mapping[str, Sequence[Break]] = {}
        """The backups in the outside copy, by their `Record.listed_in`, if this machine has written to it."""
        self.definition = definition
        """The cluster's definition, which every backup contains."""

    async def save(self, record: Record) -> None:
        """Save a backup's metadata, and announce this machine's newest backup in the ledger. Raises OperationError."""
        await self.catalogue.add(record)
        self.announce()

    def held(self) -> list[Record]:
        """Return this cluster's backups on this machine, newest first. Those of a former cluster are left out."""
        return list(filter(self.announcements.is_of_cluster, self.catalogue.held()))

    def announce(self) -> None:
        """Publish this machine's newest backup in the ledger, if the announcement has changed."""
        seen = self.announcements
        me = self.host.identity.peer_id
        seen.update()
        newest = next((record for record in self.held() if me in (record.master, *record.holders)), None)
        entry: dict[str, object] = {"newest": newest.to_json()} if newest else {}
        if seen.cluster is not None and seen.is_master(me) and self.master_report:
            entry |= {**self.master_report, "earlier": self.masters.earlier(seen.cluster)}
            entry |= {"until": limits} if (limits := self.masters.limits()) else {}
            entry |= {"oldest": min(times)} if (times := [each.time for each in self.catalogue.records()]) else {}
        publish_entry(self.host, TOPIC, entry or None)

    async def follow(self) -> None:
        """Save the metadata of the masters' new backups, so that older backups on this machine can expire."""
        seen = self.announcements
        me = self.host.identity.peer_id
        try:
            if seen.newest or seen.of_masters:
                await self.masters.save()
            for peer, record in list(seen.newest.items()) if self.catalogue else ():
                if peer == record.master != me and seen.is_master(peer) and record.holders:
                    await self.catalogue.add(record)
        except OperationError as error:  # a full disk must not stop this machine from serving its backups
            logger.warning("%s", error)
        self.announce()
