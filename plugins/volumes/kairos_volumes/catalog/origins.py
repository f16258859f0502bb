"""Tells a volume's own backups from those that any member could have invented."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from kairos_core import ControlError
from kairos_volumes.catalog.backups import Backup, Document


class Origins:
    """Judges backups by the master's list of volumes. A signature proves only who wrote a record, and not its content.

    `masters` are peer IDs. The owners' `backups` can name those of an earlier claim on another machine.
    `names` are those of the cluster's machines, by peer ID, and no two of them are the same.
    """

    def __init__(
        self,
        volumes: Sequence[Document],
        masters: Collection[str],
        backups: Sequence[Backup] = (),
        *,
        names: Mapping[str, str] | None = None,
    ) -> None:
        self.names = names or {}
        self.volumes = {each["claim"]: each for each in volumes}
        self._masters = masters
        own = [each.record for each in backups if self.is_by_owner(each)]
        self._named = {(each.claim, name) for each in own for name in (each.last_good, each.before_break)}

    def owners(self, claim: str) -> list[str]:
        """Return the machines that have had a claim's data, the current one first. A deleted claim has none."""
        machines = self.volumes[claim]["machines"] if claim in self.volumes else ""
        return machines.split(",") if machines else []

    def is_by_owner(self, backup: Backup) -> bool:
        return str(backup.record.author) in self.owners(backup.record.claim)

    def is_credible(self, backup: Backup) -> bool:
        """Return True if a backup is by an owner or, if none is known, if more than its author's word speaks for it.

        A holder has asked a master before it took its copy. The only machine of a cluster holds its own backups.
        """
        record = backup.record
        if self.is_by_owner(backup):
            return True
        if self.owners(record.claim) and (record.claim, record.id) not in self._named:
            return False
        return str(record.author) in self._masters or backup.has_other_holder

    def is_of_deleted_claim(self, backup: Backup) -> bool:
        """Return True if another claim now has the name of a backup's claim, and a holder speaks for the backup."""
        volume = self.volumes.get(backup.record.claim)
        return volume is not None and volume["uid"] != backup.record.uid and backup.has_other_holder

    def author_of(self, backup: Backup) -> str:
        """Return the name of an owner, and the peer ID of any other author, which may have chosen any name."""
        return backup.record.machine if self.is_by_owner(backup) else str(backup.record.author)

    def describe(self, backup: Backup) -> str:
        """Return a backup's ID, time, size and author."""
        author = self.author_of(backup)
        return str(Backup(replace(backup.record, machine=self.names.get(author, author)), backup.holders))

    def newest(self, backups: Sequence[Backup]) -> Backup | None:
        """Return the backup that stands for a claim: the newest one of its latest owner, or else a credible one.

        `backups` are those of one claim, the newest first.
        """
        credible = [each for each in backups if self.is_credible(each)]
        if not credible:
            return None
        claim = credible[0].record.claim
        uid = self.volumes[claim]["uid"] if claim in self.volumes else ""
        current = [each for each in credible if each.record.uid == uid] or credible
        by_owner = (each for owner in self.owners(claim) for each in current if str(each.record.author) == owner)
        return next(by_owner, current[0])

    def named(self, backups: Sequence[Backup], name: str) -> list[Backup]:
        """Return the backups with an ID, or with a digest that starts so: at most one of each claim.

        Any member can copy the ID of a group, so credible backups hide all others. Raises ControlError.
        """
        found = [each for each in backups if has_name(each, name)]
        found = [each for each in found if self.is_credible(each)] or found
        if len({each.record.claim for each in found}) < len(found) or len({each.record.id for each in found}) > 1:
            choices = ", ".join(f"{each.record.digest[:24]} for {self.describe(each)}" for each in found[:3])
            raise ControlError(f"several backups are named {name!a}. Use a longer name: {choices}")
        return found


def has_name(backup: Backup, name: str) -> bool:
    """Return True if `name` is a backup's ID, or the start of its digest."""
    return bool(name) and (backup.record.id == name.lower() or backup.record.digest.startswith(name.lower()))


def by_claim(backups: Sequence[Backup]) -> dict[str, list[Backup]]:
    """Return the backups of each claim, in their given order."""
    found: dict[str, list[Backup]] = {}
    for each in backups:
        found.setdefault(each.record.claim, []).append(each)
    return found
