"""Facts that only masters know, and publish for the health checks of all members. No I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from kairos_core.cluster.election.paxos import Decision
from kairos_core.cluster.machine_names import is_safe_name
from kairos_core.cluster.view import Phase, Report, View
from kairos_core.model import Command, EngineState, Finding, PeerId, Remedy, Role, Severity

MAX_DELETED = 256
"""Maximum deleted machines in one ledger entry, which holds 16 KiB. Further ones are reported as unresponsive."""

MAX_EXPIRED = 32
"""Maximum expired machines in that entry. Further ones appear when these are back or removed."""

STALE_ROUNDS = 4
"""Calls of `DeletedNodes.find` for which the list may lack a new Node, as while a health check hangs."""

MAX_CORDONS = 4
"""Maximum stale cordons in that entry, and in the status. Further ones appear when these are gone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterReport:
    """The facts that a master publishes for the health checks of other members.

    `deleted` lists the offline machines whose Kubernetes Node was deleted. `stale_cordons` names the Nodes that a
    removal has cordoned, if that removal does not continue. `expired` has the machines that still have a Node, but
    have been offline for so long that their ledger entries have expired, each with the name of that Node.
    """

    deleted: frozenset[PeerId] = frozenset()
    has_external_datastore: bool = False
    stale_cordons: frozenset[str] = frozenset()
    expired: Mapping[PeerId, str] = field(default_factory=dict, hash=False)

    @classmethod
    def decode(cls, content: object) -> MasterReport:
        """Decode the report that a master has published, skipping malformed parts. Never raises."""
        fields = content if isinstance(content, Mapping) else {}
        texts = fields.get("deleted")
        deleted = set()
        for text in texts[:MAX_DELETED] if isinstance(texts, list | tuple) else ():
            with suppress(ValueError):
                deleted.add(PeerId.parse(str(text)[:64]))
        names = fields.get("stale_cordons")
        cordons = names[:MAX_CORDONS] if isinstance(names, list | tuple) else ()
        return cls(
            deleted=frozenset(deleted),
            has_external_datastore=fields.get("external_datastore") is True,
            stale_cordons=frozenset(filter(is_safe_name, cordons)),
            expired=_read_names(fields.get("expired")),
        )

    def encode(self) -> dict[str, Any] | None:
        """Return the value to publish, or None (which deletes the entry) if there is nothing to report."""
        fields = {
            "deleted": sorted(map(str, self.deleted))[:MAX_DELETED],
            "external_datastore": self.has_external_datastore,
            "stale_cordons": sorted(self.stale_cordons)[:MAX_CORDONS],
            "expired": {str(peer): name[:63] for peer, name in sorted(self.expired.items())[:MAX_EXPIRED]},
        }
        return {name: value for name, value in fields.items() if value} or None


def _read_names(content: object) -> dict[PeerId, str]:
    names = {}
    for text, name in islice(content.items(), MAX_EXPIRED) if isinstance(content, Mapping) else ():
        if is_safe_name(name):
            with suppress(ValueError):
                names[PeerId.parse(str(text)[:64])] = name
    return names


def examine_cordons(report: MasterReport) -> Iterator[Finding]:
    """Yield a finding for each cordon of a removal that the masters can neither undo nor finish."""
    for name in sorted(report.stale_cordons)[:MAX_CORDONS]:
        message = f"the Node {name} is still cordoned by an earlier removal, so it gets no pods"
        delete = Command(f"kubectl delete node {name}")
        remedy = Remedy("to use it: ", Command(f"kubectl uncordon {name}"), "; if its machine is gone: ", delete)
        yield Finding("removal", Severity.WRONG, message, remedy, code="stale-cordon", subject=name)


class DeletedNodes:
    """Finds the offline machines whose Kubernetes Node was deleted, by comparing lists of Node names over time.

    A missing name proves nothing: the machine may have died before it registered, a restored backup may be older than
    its Node, and an engine's arguments can give a Node another name. So the Node must have been listed earlier, in the
    same data. If there was no restore and all names are known, it is enough that the machine was ready well before
    the list was read. A lost master always counts, because the restore that has replaced it deletes its Node.
    """

    def __init__(self, earlier: Collection[PeerId] = ()) -> None:
        self._listed = set(earlier)
        self._origin: str | None = None
        self._were_ready: deque[set[PeerId]] = deque(maxlen=STALE_ROUNDS + 1)

    def find(self, view: View, node_names: Collection[str], decision: Decision | None = None) -> frozenset[PeerId]:
        """Return the offline machines whose Node is gone. `node_names` must be those since the latest restore."""
        origin = decision.origin if decision else ""
        if self._origin not in (None, origin):
            self._listed = set()
        self._origin = origin
        present = set(node_names)
        members = {peer for peer, node in view.nodes.items() if node.node and _has_role(view, peer)}
        missing = {peer for peer in members if view.nodes[peer].node.lower() not in present}
        # A restored Node may be that of an earlier machine with the name, or from the machine's time as a master.
        owners = {peer for peer in members - missing if not origin or _is_ready_since_restore(view, peer)}
        self._were_ready.append({peer for peer in members if view.reports[peer].engine == EngineState.READY})
        if not origin and present <= {view.nodes[peer].node.lower() for peer in members}:
            self._listed |= missing.intersection(*self._were_ready)
        deleted = {peer for peer in missing & self._listed if not _is_registering(view, peer)}
        self._listed = owners | deleted
        lost = {peer for peer in missing if decision and _is_lost_master(view, decision, peer)}
        return frozenset((deleted | lost) - view.alive)


def _has_role(view: View, peer: PeerId) -> bool:
    return view.reports.get(peer, Report()).role not in ("", Role.NONE)


def _is_ready_since_restore(view: View, peer: PeerId) -> bool:
    report = view.reports[peer]
    # While a machine waits for the new join token, its Kubernetes still runs in the cluster from before the restore.
    return peer in view.claims and report.engine == EngineState.READY and report.phase != Phase.WAITING


def _is_registering(view: View, peer: PeerId) -> bool:
    return peer in view.alive and view.reports[peer].engine in (EngineState.ABSENT, EngineState.STARTING)


def _is_lost_master(view: View, decision: Decision, peer: PeerId) -> bool:
    """Return True if a machine was a master before the latest restore, and has not been online since."""
    node = view.nodes[peer]
    return node.serves == decision.cluster_id and node.origin != decision.origin and peer not in view.claims
