"""Reads the outside copy from the S3 server's own record, so that no check must trust the reports of its writers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kairos_core import Identity
from kairos_sdk.offsite.index import Index, cluster_directory, decode_index
from kairos_testing.lifecycle.model import Mirror
from kairos_testing.lifecycle.share import Share
from kairos_testing.lifecycle.stored_backups import StoredBackup, parse_backup
from kairos_testing.small_s3 import Change, SmallS3


class Bucket:
    """The objects on a server or a share. `update` replays each change, so it also finds damage that is repaired."""

    def __init__(self, server: SmallS3 | Share, operator: Identity) -> None:
        self.server = server
        self.operator_keys = [operator]
        self.secret_keys: set[bytes] = set()  # all that were ever valid
        self.damage: list[str] = []
        self.intrusions: list[str] = []
        self.readers: set[str] = set()  # the addresses of machines that must change nothing
        self._network = 0  # counts the rebuilds
        self._left_behind: dict[str, int] = {}  # the earlier network of a machine, by its address
        self._owners: dict[str, int] = {}  # the network that first wrote to each cluster's directory
        self._replayed = 0
        self._hashes: dict[str, str] = {}
        self._indexes: dict[str, dict[str, Index]] = {}  # the valid ones, by their directory and their name

    def arguments(self, mirror: Mirror) -> list[str]:
        """Return the words with which a command names a copy here."""
        return [mirror.url] if isinstance(self.server, Share) else [mirror.url, "--endpoint", self.server.endpoint]

    def update(self) -> None:
        """Apply the new changes, and check the newest valid indexes after each one."""
        for change in self.server.changes(self._replayed):
            self._replayed += 1
            self._check_writer(change)
            self._apply(change)
            if not self.damage:  # later changes would only repeat it
                verb = "written" if change.sha256 else "deleted"
                self.damage = [f"{each}, after {change.source} has {verb} {change.name}" for each in self._missing()]

    def begin_network(self, left_behind: Iterable[str]) -> None:
        """Count all further changes for a rebuilt cluster, except those from these addresses."""
        self.update()
        self._left_behind |= dict.fromkeys(left_behind, self._network)
        self._network += 1

    def backups(self, mirror: Mirror, uid: str) -> list[str]:
        """Return the ids of the cluster's backups that a restore would find, newest first."""
        index = self._newest(mirror, uid, "datastore")
        return [each["id"] for each in index.content["backups"]] if index else []

    def volume_backups(self, mirror: Mirror, uid: str) -> frozenset[StoredBackup]:
        """Return the backups of volumes that a restore would find."""
        index = self._newest(mirror, uid, "volumes")
        return frozenset(parse_backup(each["record"]["text"]) for each in (index.content["backups"] if index else ()))

    def stores(self, mirror: Mirror, uid: str) -> dict[str, frozenset[StoredBackup]]:
        """Return all backups in the copy, under a name that changes with its prefix and with each rebuild."""
        index = self._newest(mirror, uid, "datastore")
        entries = index.content["backups"] if index else ()
        of_cluster = {StoredBackup(time=each["time"], id=each["id"]) for each in entries}
        return {f"{mirror.prefix} {self._network}": self.volume_backups(mirror, uid) | of_cluster}

    def _newest(self, mirror: Mirror, uid: str, kind: str) -> Index | None:
        first = f"{mirror.prefix}/{cluster_directory(uid)}"
        own = [each for each, owner in self._owners.items() if owner == self._network and each.startswith(first)]
        indexes = self._indexes.get(f"{own[-1]}/indexes/{kind}") if own else None
        return indexes[max(indexes)] if indexes else None

    def _check_writer(self, change: Change) -> None:
        network = self._left_behind.get(change.source, self._network)
        directory = "/".join(change.name.split("/")[:2])
        if change.source in self.readers:
            self.intrusions.append(f"{change.source} has changed {change.name} during a drill")
        elif "/cluster-" in directory:
            owner = self._owners.setdefault(directory, network)
            if owner != network and change.source:  # a share knows no source
                self.intrusions.append(f"{change.source} has changed {change.name}, which belongs to another cluster")

    def _apply(self, change: Change) -> None:
        self._hashes[change.name] = change.sha256
        directory = change.name.rpartition("/")[0]
        if "/indexes/" not in directory:
            return
        self._indexes.get(directory, {}).pop(change.name, None)
        content = self.server.content(change.sha256) if change.sha256 else b""
        if index := decode_index(content, change.name.partition("/")[2], self.operator_keys):
            self._indexes.setdefault(directory, {})[change.name] = index

    def _missing(self) -> Iterator[str]:
        for directory, indexes in self._indexes.items():
            if not indexes:
                yield f"{directory} has lost its last valid index"
                continue
            prefix = directory.partition("/")[0]
            for name, file in indexes[max(indexes)].files.items():
                if self._hashes.get(f"{prefix}/{name}") != file.sha256:
                    yield f"{max(indexes)} names {name}, which is missing or has another hash"
