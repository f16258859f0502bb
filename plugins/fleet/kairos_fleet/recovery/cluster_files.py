"""Reads the clusters' files at a destination. Only they tell the copies apart by more than a UID."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kairos_app.doctor.config_summary import ConfigSummary, summarize_config
from kairos_core import Identity, KairosError
from kairos_fleet.offsite.cluster_file import open_cluster_file
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.offsite.index import Index
from kairos_sdk.offsite.store import Store

MAX_PEERS = 3
"""Addresses that describe a cluster."""


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """A cluster's file, and the index of the copy that has it."""

    index: Index
    text: str = field(repr=False)
    summary: ConfigSummary

    @property
    def name(self) -> str:
        """The cluster's network id."""
        return self.summary.network_id

    def __str__(self) -> str:
        return describe_cluster(self.name, self.summary.peers)


def describe_cluster(name: str, peers: Sequence[str]) -> str:
    """Return a cluster's name with the first of its `p2p.peers`, by which the user can tell namesakes apart."""
    return f"{name}, with machines at {', '.join(peers[:MAX_PEERS])}" if peers else name


async def read_cluster_files(
    place: Destination, indexes: Sequence[Index], keys: Sequence[Identity], warn: Callable[[str], None]
) -> dict[str, ClusterFile]:
    """Return the valid files by their indexes' `cluster_uid`, oldest first. Raises KairosError."""
    files = {}
    async with Store(place) as store:
        for index in sorted(indexes, key=lambda each: each.time):
            if not (named := index.content.get("cluster_file")):
                continue
            data = await store.read(named["file"], index.files[named["file"]].size)
            try:
                text = open_cluster_file(data or b"", bytes.fromhex(named["signature"]), keys)
                files[index.cluster_uid] = ClusterFile(index, text, summarize_config([(named["file"], text)]))
            except KairosError as error:  # one cluster's file must not prevent the rebuild of another
                warn(f"Warning: {named['file']} is left out: {str(error).rstrip('.')}.")
    return files
