"""Follows the transfer of a running backup, for a command that waits for it."""

from __future__ import annotations

import json

from kairos_app.api.retries import without_retries
from kairos_sdk.transfers.retry import MAX_OUTAGE, StallTimer
from kairos_sdk.transfers.watch import TransferState, TransferWatch
from kairos_volumes.catalog.backups import Document
from kairos_volumes.cli.choices import owner_of
from kairos_volumes.cli.client import VolumeClient

RECONNECT_TIME = 45.0
"""Seconds for which a node may be offline before it has sent anything. It may have died just before the command."""


class BackupWatch:
    """`doing` starts each description. Call the methods with the master's latest document of the volume."""

    def __init__(self, client: VolumeClient, doing: str) -> None:
        self._client = client
        self._doing = doing
        self._volume: Document = {}
        self._watch = TransferWatch(self._read)
        self._absence = StallTimer()

    def is_node_lost(self, volume: Document) -> bool:
        """Return True if the node has been offline for too long."""
        if volume["is_online"]:
            self._absence.reset()
            return False
        return self._absence.stalled_for >= (MAX_OUTAGE if self._watch.state.done else RECONNECT_TIME)

    def describe(self, volume: Document) -> str:
        """Return the text for the progress."""
        self._volume = volume
        text = self._watch.describe()
        if message := self._watch.state.message:
            return f"{self._doing} ({volume['node']}: {message})"
        return f"{self._doing}: {text}" if text else self._doing

    def _read(self) -> Document:
        if not self._volume["is_online"]:
            return TransferState(is_waiting=True).to_json()
        query = {"peer": owner_of(self._volume), "uid": self._volume["uid"]}
        with without_retries():
            return dict(json.loads(self._client.api.text("volume-progress", query=query)))
