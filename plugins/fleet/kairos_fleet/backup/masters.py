"""Remembers which machines have been masters, so that their backups stay valid after a restore has replaced them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

from kairos_core import ClusterInfo, PeerId
from kairos_fleet.backup.record import Record
from kairos_fleet.errors import disk_errors
from kairos_fleet.files import write_file

MAX_MASTERS = 32
"""Masters that a node remembers. It forgets those of the oldest generation first."""


class KnownMasters:
    """Stores, for each machine, the last cluster generation in which it was a master."""

    def __init__(self, file: Path) -> None:
        self._file, self._cluster, self._generation = file, "", 0
        self._known: dict[PeerId, int] = {}
        with suppress(OSError, ValueError, LookupError, TypeError):
            saved = json.loads(file.read_bytes())
            self._cluster, self._generation = str(saved["cluster"]), int(saved["generation"])
            self.learn(saved["masters"])
        self._saved = self._encode()

    def trusts(self, record: Record) -> bool:
        """Return True if a backup's signer was a master in the backup's cluster generation, or in a later one."""
        return record.generation <= self._known.get(record.master, -1)

    def observe(self, cluster: ClusterInfo) -> None:
        """Remember the current cluster's masters. Forget the masters of a competing cluster that this node has left."""
        if cluster.generation <= self._generation and cluster.id != self._cluster:
            self._known = {peer: last for peer, last in self._known.items() if last < cluster.generation}
        self._cluster, self._generation = cluster.id, cluster.generation
        self._add(dict.fromkeys(cluster.masters | cluster.former_masters, cluster.generation))

    def learn(self, value: object) -> None:
        """Add the former masters that a current master has published (see `earlier`). Invalid entries are ignored."""
        for name, generation in islice(value.items(), MAX_MASTERS) if isinstance(value, Mapping) else ():
            with suppress(ValueError, AttributeError):
                if type(generation) is int:
                    self._add({PeerId.parse(name): min(generation, self._generation)})

    def earlier(self, cluster: ClusterInfo) -> dict[str, int]:
        """Return, as JSON, the former masters that the cluster no longer lists. New nodes learn about them this way."""
        current = cluster.masters | cluster.former_masters
        return {str(peer): generation for peer, generation in self._known.items() if peer not in current}

    async def save(self) -> None:
        """Save the list of known masters to its file, if the list has changed. Raises FleetError."""
        if (data := self._encode()) != self._saved:
            with disk_errors(f"write {self._file}"):
                await asyncio.to_thread(write_file, self._file, data)
            self._saved = data

    def _add(self, masters: Mapping[PeerId, int]) -> None:
        merged = self._known | {peer: max(last, self._known.get(peer, 0)) for peer, last in masters.items()}
        self._known = dict(sorted(merged.items(), key=lambda item: (-item[1], item[0]))[:MAX_MASTERS])

    def _encode(self) -> bytes:
        masters = {str(peer): generation for peer, generation in self._known.items()}
        return json.dumps({"cluster": self._cluster, "generation": self._generation, "masters": masters}).encode()
