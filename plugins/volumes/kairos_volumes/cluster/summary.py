"""Sums up the volumes for a master's ledger entries, and looks again only at those that a change concerns."""

from __future__ import annotations

import hashlib
import heapq
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from kairos_core import JobHost, Member
from kairos_core.cluster.machine_names import is_safe_name
from kairos_volumes import orders
from kairos_volumes.cluster.discovery import Inventory
from kairos_volumes.cluster.health import UNSUPPORTED, Facts, facts_of, summarize, unsupported_row
from kairos_volumes.offline_holders import offline_holders
from kairos_volumes.outside_claims import current_claims
from kairos_volumes.reports import read_reports
from kairos_volumes.topics import report_key
from kairos_volumes.volume import Volume

MAX_ROWS = 200
"""Problems that are kept ready for the ledger entry, which has room for fewer."""


class _Known(NamedTuple):
    """A volume as it was last counted. `since` is when it came to its owner, and `switched` its last change of
    `is_switching`.
    """

    volume: Volume
    digest: int
    since: float
    switched: float


class _Machine(NamedTuple):
    member: Member | None
    reports: Mapping[str, Any]


_NO_MACHINE = _Machine(None, {})


class Summary:
    """`version` changes with any volume, and each of `versions` with the volumes of one owner, by short peer ID.

    `totals` has the "count" of the volumes that need backups, of those with a "recent" one, and of their "problems".
    """

    def __init__(self, host: JobHost, inventory: Inventory) -> None:
        self.totals: Counter[str] = Counter()
        self.merged = 0
        """The problems that share a row in `worst_problems`, such as the volumes of one CSI driver."""
        self._host = host
        self._inventory = inventory
        self._known: dict[str, _Known] = {}
        self._digests: Counter[str] = Counter()  # the sum for each owner, from which one volume can be subtracted
        self._claims_by_key: dict[tuple[str, str], str] = {}
        self._machines: Mapping[str, _Machine] = {}
        self._shared: dict[str, Any] = {}
        self._counts: dict[str, Counter[str]] = {}
        self._valid_until: dict[str, int] = {}
        self._rows: dict[str, list[Any]] = {}
        self._worst: list[Any] | None = None
        self._never_backed_up: dict[str, tuple[str, str]] = {}  # the claim's UID, and its only machine

    def update(self, *, is_enabled: bool, has_time_passed: bool = False) -> None:
        """Take in the changes of the inventory and the ledger. If time has passed, any backup may have become late."""
        stale = self._inventory.changed
        self._inventory.changed = set()
        for claim in stale:
            self._count(claim)
        members = {str(each.peer): each for each in self._host.cluster_members()}
        reports = {str(peer): entry for peer, entry in read_reports(self._host).items()}
        machines = {
            peer: _Machine(members.get(peer), reports.get(peer, {})) for peer in members.keys() | reports.keys()
        }
        short = {peer[-8:] for peer in members}
        shared = {"is_enabled": is_enabled, "members": short}
        restores = orders.restores(self._host).values()
        shared["ordered"] = {each.uid for each in restores}
        shared["absent_targets"] = {
            each.uid: (each.target, _name_of(each, members.get(each.target)))
            for each in restores
            if not (each.target in members and members[each.target].alive)
        }
        shared["outside"] = current_claims(self._host)
        shared["offline"] = offline_holders(self._host)
        if has_time_passed or shared != self._shared:
            stale.update(self._known)
        else:
            stale.update(self._concerned(machines))
        self._machines = machines
        self._shared = shared
        for claim in stale:
            self._judge(claim)

    def facts(self, claim: str) -> Facts:
        """Return the facts about a volume, as of the last `update`."""
        volume, _, since, switched = self._known[claim]
        machine = self._machines.get(volume.owner, _NO_MACHINE)
        report = machine.reports.get(report_key(volume.uid))
        known_for = time.monotonic() - since
        return facts_of(
            volume,
            machine.member,
            report,
            known_for=known_for,
            switching_for=time.monotonic() - switched,
            unix_now=time.time(),
            is_removed=machine.member is None and self._inventory.lacks_node(volume.node),
            was_never_backed_up=self._never_backed_up.get(claim) == (volume.uid, volume.machines),
            **self._shared,
        )

    @property
    def version(self) -> str:
        return self._version(self._digests.total())

    @property
    def versions(self) -> dict[str, str]:
        return {owner[-8:]: self._version(digest) for owner, digest in sorted(self._digests.items()) if owner}

    @property
    def until(self) -> int | None:
        """The Unix time until which `totals` holds, if time alone can change it."""
        return min(self._valid_until.values(), default=None)

    def worst_problems(self) -> list[Any]:
        """Return the first rows of the entry `volume-health`, each followed by its details."""
        if self._worst is None:
            rows = self._merged_rows()
            self._worst = heapq.nsmallest(MAX_ROWS, rows, key=lambda row: (not row[1], row[0]))
        return self._worst

    def _merged_rows(self) -> list[Any]:
        rows = [row for rows in self._rows.values() for row in rows]
        unsupported = (claim for claim, *_, details in rows if details["code"] == UNSUPPORTED)
        reasons = {claim: self._known[claim].volume.unsupported for claim in unsupported}
        shared = {reason: count for reason, count in Counter(reasons.values()).items() if count > 1}
        self.merged = sum(shared.values())
        single = [row for row in rows if reasons.get(row[0]) not in shared]
        return single + [unsupported_row(reason, count) for reason, count in sorted(shared.items())]

    def _version(self, digest: int) -> str:
        return hashlib.sha256(f"{digest} {self._shared['is_enabled']}".encode()).hexdigest()[:12]

    def _count(self, claim: str) -> None:
        before = self._known.pop(claim, None)
        if before is not None:
            owner = before.volume.owner
            self._claims_by_key.pop((owner, report_key(before.volume.uid)), None)
            self._digests[owner] -= before.digest
            if not self._digests[owner]:
                del self._digests[owner]
        if (volume := self._inventory.volumes.get(claim)) is not None:
            since = time.monotonic()
            if before is not None and (before.volume.uid, before.volume.owner) == (volume.uid, volume.owner):
                since = before.since
            switched = time.monotonic()
            if before is not None and before.volume.is_switching == volume.is_switching:
                switched = before.switched
            digest = int.from_bytes(hashlib.sha256(repr(volume).encode()).digest()[:16])
            self._known[claim] = _Known(volume, digest, since, switched)
            self._claims_by_key[volume.owner, report_key(volume.uid)] = claim
            self._digests[volume.owner] += digest

    def _concerned(self, machines: Mapping[str, _Machine]) -> Iterator[str]:
        """Return the claims whose machine or report has changed."""
        for owner in self._digests:
            old = self._machines.get(owner, _NO_MACHINE)
            new = machines.get(owner, _NO_MACHINE)
            if old.member != new.member:
                yield from self._inventory.owned_by(owner)
            elif old.reports != new.reports:
                keys = (key for key in {*old.reports, *new.reports} if old.reports.get(key) != new.reports.get(key))
                yield from filter(None, (self._claims_by_key.get((owner, key)) for key in keys))

    def _note_backups(self, claim: str, facts: Facts | None) -> None:
        """Remember that a volume has no backup, for the time after the removal of its machine."""
        if facts is None:
            self._never_backed_up.pop(claim, None)
        elif facts.report is not None:
            volume = facts.volume
            if facts.report.time or facts.report.missing or volume.machines != volume.owner:
                self._never_backed_up.pop(claim, None)
            else:
                self._never_backed_up[claim] = volume.uid, volume.machines

    def _judge(self, claim: str) -> None:
        facts = self.facts(claim) if claim in self._known else None
        self._note_backups(claim, facts)
        self._valid_until.pop(claim, None)
        if facts and facts.until:
            self._valid_until[claim] = facts.until
        entry = (summarize([facts]) if facts else None) or {}
        rows = [
            [*row, details] for row, details in zip(entry.get("problems", ()), entry.get("details", ()), strict=True)
        ]
        self.totals.subtract(self._counts.pop(claim, {}))
        if entry:
            self._counts[claim] = Counter(
                count=entry["count"], recent=entry["recent"], problems=len(rows) + entry["more"]
            )
            self.totals.update(self._counts[claim])
        if rows != self._rows.pop(claim, []):
            self._worst = None
        if rows:
            self._rows[claim] = rows


def _name_of(order: orders.Restore, target: Member | None) -> str:
    name = target.name if target else order.node
    return name if is_safe_name(name) else "NODE"
