"""The places from which a restore takes its backups: the holders, an export, or the copy outside the cluster."""

from __future__ import annotations

import shlex
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

from kairos_core import ControlError
from kairos_volumes.catalog.backups import Backup, Document, format_time, taken_by
from kairos_volumes.cli.client import Application, VolumeClient
from kairos_volumes.cli.export import exported_backups, uploaded
from kairos_volumes.cli.last_reports import was_last_reported
from kairos_volumes.cli.outside_copy import OutsideCopy
from kairos_volumes.cli.plans import Plan
from kairos_volumes.outside_claims import claims_in
from kairos_volumes.record import Record


class Source:
    """The backups on the holders. All methods raise KairosError."""

    before: float | None = None
    """The Unix time after which backups are hidden."""

    def __init__(self, client: VolumeClient) -> None:
        self._client = client

    @property
    def options(self) -> list[str]:
        """The options of `kairos volume restore` that advice must repeat."""
        return []

    def backups(self, claim: str) -> list[Backup]:
        """Return the backups of a claim. Those that this command must serve have no holders."""
        return self._client.backups(claim)

    def explain_absence(self, claim: str) -> str:
        """Say why there is no backup of a claim, if there is more to say than that its holders are offline."""
        if (copied := claims_in(self._client.outside).get(claim)) is None:
            return ""
        return (
            f"no online machine has a backup of {claim}, but the copy outside the cluster has one from "
            f"{format_time(copied.time)}. To restore it: kairos volume restore {claim} --from DESTINATION"
        )

    def absent_holders(self, volume: Document, newest: Backup | None) -> list[str]:
        """Return the names of the machines that may have a newer backup of a volume, and could not be asked."""
        if volume["report"] or was_last_reported(volume, newest):
            return []
        return self._client.absent_holders(volume, newest)

    def of(self, application: Application) -> dict[str, list[Backup]]:
        """Return the backups of each claim of an application."""
        return {each["claim"]: self.backups(each["claim"]) for each in application.volumes}

    def serve(self, plan: Plan, stack: ExitStack) -> Plan:
        """Upload the backups that no machine holds, and return a plan whose target fetches them from there."""
        items = []
        for item in plan.items:
            if item.backup is None or item.backup.holders:
                items.append(item)
            else:
                self._upload(item.backup.record, stack)
                items.append(item._replace(backup=Backup(item.backup.record, {self._client.status["me"]["peer"]: ""})))
        return replace(plan, items=items)

    def _upload(self, record: Record, stack: ExitStack) -> None:
        raise ControlError(f"no online machine has the backup {record.id}")


class ExportSource(Source):
    """The backups in a directory that `kairos volume export` has written."""

    def __init__(self, client: VolumeClient, directory: Path) -> None:
        super().__init__(client)
        self._directory = directory
        self._repositories: dict[Record, Path] = {}

    @property
    def options(self) -> list[str]:
        return ["--from", str(self._directory)]

    def backups(self, claim: str) -> list[Backup]:
        with suppress(ControlError):
            self._repositories |= exported_backups(self._directory, claim)
        return [Backup(record, {}) for record in self._repositories if record.claim == claim]

    def explain_absence(self, claim: str) -> str:
        return f"{self._directory} has no complete backup of {claim}. Name the directory of: kairos volume export"

    def absent_holders(self, volume: Document, newest: Backup | None) -> list[str]:
        return []  # an export is expected to be older

    def _upload(self, record: Record, stack: ExitStack) -> None:
        stack.enter_context(uploaded(self._client, record, self._repositories[record]))


class OutsideSource(Source):
    """The backups in the copy outside the cluster. With `asks_holders`, also those that machines still have.

    `name` is the copy to prefer, if the destination has several.
    """

    def __init__(
        self,
        client: VolumeClient,
        copy: OutsideCopy,
        *,
        asks_holders: bool = False,
        name: str = "",
        before: float | None = None,
    ) -> None:
        super().__init__(client)
        self._copy = copy
        self._asks_holders = asks_holders
        self._name = name
        self.before = before

    @property
    def options(self) -> list[str]:
        return self._copy.options

    def backups(self, claim: str) -> list[Backup]:
        held = super().backups(claim) if self._asks_holders else []
        records = {each.record for each in held}
        copied = [Backup(record, {}) for record in self._copy.records(claim, self._name) if record not in records]
        found = [*held, *copied]
        if self.before is None:
            return found
        earlier = taken_by((each.record for each in found), self.before)
        return [each for each in found if each.record in earlier]

    def explain_absence(self, claim: str) -> str:
        if self.before is not None and (later := self._copy.records(claim, self._name)):
            first = min(later, key=lambda each: each.time)
            command = shlex.join(["kairos", "volume", "restore", claim, first.id, *self.options])
            return (
                f"the copy has no backup of {claim} from before {format_time(int(self.before))}. "
                f"To restore its earliest, from {format_time(first.date)}: {command}"
            )
        return self._copy.explain_absence(claim)

    def absent_holders(self, volume: Document, newest: Backup | None) -> list[str]:
        return []  # the operator names the copy because the machines are lost

    def serve(self, plan: Plan, stack: ExitStack) -> Plan:
        if records := [each.backup.record for each in plan.items if each.backup and not each.backup.holders]:
            self._copy.require_room(self._client, records)
        return super().serve(plan, stack)

    def _upload(self, record: Record, stack: ExitStack) -> None:
        stack.enter_context(self._copy.uploaded(self._client, record))
