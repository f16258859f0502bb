"""Facts that only masters know, and publish for the health checks of all members. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from kairos_core.cluster.view import Report, View
from kairos_core.model import PeerId, Role

MAX_DELETED = 256
"""Maximum deleted machines in one ledger entry, which holds 16 KiB. Further ones are reported as unresponsive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterReport:
    """The facts that a master publishes for the health checks of other members.

    `deleted` lists the offline machines whose Kubernetes Node was deleted.
    """

    deleted: frozenset[PeerId] = frozenset()
    has_external_datastore: bool = False

    @classmethod
    def decode(cls, content: object) -> MasterReport:
        """Decode the report that a master has published, skipping malformed parts. Never raises."""
        fields = content if isinstance(content, Mapping) else {}
        texts = fields.get("deleted")
        deleted = set()
        for text in texts[:MAX_DELETED] if isinstance(texts, list | tuple) else ():
            with suppress(ValueError):
                deleted.add(PeerId.parse(str(text)[:64]))
        return cls(deleted=frozenset(deleted), has_external_datastore=fields.get("external_datastore") is True)

    def encode(self) -> dict[str, Any] | None:
        """Return the value to publish, or None (which deletes the entry) if there is nothing to report."""
        fields = {
            "deleted": sorted(map(str, self.deleted))[:MAX_DELETED],
            "external_datastore": self.has_external_datastore,
        }
        return {name: value for name, value in fields.items() if value} or None


class DeletedNodes:
    """Finds the offline machines whose Kubernetes Node was deleted, by comparing lists of Node names over time.

    An engine's arguments can give a Node a name that Kairos does not know. So a missing name proves a deletion only if
    it was listed earlier, or if every Node belongs to a known machine.
    """

    def __init__(self, earlier: Collection[PeerId] = ()) -> None:
        self._listed = set(earlier)

    def find(self, view: View, node_names: Collection[str]) -> frozenset[PeerId]:
        """Return the offline machines that ran Kubernetes and have no Node among `node_names`."""
        present = set(node_names)
        names = {peer: node.node.lower() for peer, node in view.nodes.items() if node.node}
        self._listed = {peer for peer, name in names.items() if name in present or peer in self._listed}
        candidates = names.keys() if present <= set(names.values()) else self._listed
        return frozenset(
            peer
            for peer in candidates - view.alive
            if names[peer] not in present and view.reports.get(peer, Report()).role not in ("", Role.NONE)
        )
