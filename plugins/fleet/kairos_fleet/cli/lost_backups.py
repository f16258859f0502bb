"""Names the backups of the cluster that go with a machine, and lets a master copy them first."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

import click

from kairos_app.api.client import ApiClient, NoAnswerError, NotFoundError
from kairos_app.cli.activities import leaving_machines
from kairos_app.cli.output import printable
from kairos_app.cli.progress import Progress
from kairos_core import ControlError, KairosError, PeerId
from kairos_core.interfaces.loss import Loss
from kairos_fleet.backup.announcements import TOPIC
from kairos_fleet.backup.record import Listed
from kairos_fleet.client.backups import BackupClient


def describe_backups(client: ApiClient, loss: Loss) -> Iterator[str]:
    """Yield the plan's lines, which have the ID of each backup that may be lost. Raises KairosError."""
    backups = _lasting_copies(client, loss)
    peer = PeerId.parse(loss.peer)
    if not (lost := [each for each in backups if goes_with(each, peer)]):
        return
    if loss.will_save and _is_master_fetching(client, loss.peer):
        yield f"First, a master copies the backups of the cluster that only it holds: {_ids(lost, backups)}"
        yield "Those that have expired, or for which the master has no room, will be LOST."
        return
    yield _lost_line(lost, backups)
    if not any(each.copies for each in lost):  # the ledger has only the newest backup of each machine
        yield "It may have earlier ones too, which only it can list. To see them, start it, and run: kairos backup list"
    if warning := last_backup_warning(backups, peer):
        yield warning
    elif any(each.copies for each in lost):
        yield "To keep one, first run: kairos backup download ID"


def _lasting_copies(client: ApiClient, loss: Loss) -> list[Listed]:
    """List the backups. Of those that the machine holds, the copies on other machines that are leaving do not count."""
    peer = PeerId.parse(loss.peer)
    backups = BackupClient(client).listing()
    leaving = leaving_machines(client.status()) - {loss.peer}
    return [
        replace(each, copies=tuple(it for it in each.copies if str(it) not in leaving)) if peer in each.copies else each
        for each in backups
    ]


def _again_or_without(loss: Loss) -> str:
    return f"Run this again. To remove it anyway, and lose those backups: {loss.forced_removal}"


def wait_for_master(client: ApiClient, loss: Loss) -> None:
    """Wait while a master fetches earlier backups that only this machine holds. Raises ControlError."""
    peer = PeerId.parse(loss.peer)
    progress = Progress(loss.timeout)
    has_waited = False
    while True:
        try:
            is_fetching = _is_master_fetching(client, loss.peer)
            backups = _lasting_copies(client, loss) if is_fetching or has_waited else []
        except KairosError as error:
            if not (has_waited or isinstance(error, NoAnswerError)):
                return  # the agent lacks the plugin or its job, and the plan has said so
            raise ControlError(
                "nothing was removed, because the backups of the cluster that it holds could not be checked: "
                f"{str(error).rstrip('.')}. {_again_or_without(loss)}"
            ) from None
        if not (lost := [each for each in backups if each.copies == (peer,)]):
            return
        if not is_fetching:
            click.echo(printable(_lost_line(lost, backups)))
            return
        if progress.is_over:
            raise ControlError(
                "nothing was removed, because a master is still copying the backups of the cluster that only it holds. "
                f"{_again_or_without(loss)}"
            )
        has_waited = True
        progress.report(f"copying earlier backups of the cluster to a master: {len(lost)} left")
        progress.pause()


def goes_with(backup: Listed, peer: PeerId) -> bool:
    """Return True if a machine holds a backup, or did before it went offline, and no other online machine does."""
    if backup.copies:
        return backup.copies == (peer,)
    return peer in (backup.record.master, *backup.record.holders)


def last_backup_warning(backups: Sequence[Listed], peer: PeerId) -> str:
    """Return the line of the plan for a machine that has a backup while no other online machine has one, or ""."""
    online = {holder for each in backups for holder in each.copies}
    warning = "It holds a backup of the cluster, and no other online machine does."
    if online == {peer}:
        return f"{warning} To keep it, first run: kairos backup download"
    if not online and any(peer in (each.record.master, *each.record.holders) for each in backups):
        return f"{warning} If a master is ready, take a new one: kairos backup create"
    return ""


def _is_master_fetching(client: ApiClient, leaving: str) -> bool:
    """Return True if another ready master has yet to take over the backups of former masters."""
    entries = {}
    with suppress(NotFoundError):
        entries = client.get("ledger", TOPIC)
    fetching = {peer for peer, entry in entries.items() if isinstance(entry, dict) and entry.get("fetching") is True}
    machines = (each for each in client.status()["machines"] if each["peer"] in fetching - {leaving})
    return any(
        each["alive"] and each["engine"] == "ready" and (each["role"] or "").startswith("master") for each in machines
    )


def _lost_line(lost: Sequence[Listed], backups: Sequence[Listed]) -> str:
    return f"These backups of the cluster will be LOST, because no other online machine has them: {_ids(lost, backups)}"


def _ids(lost: Sequence[Listed], backups: Sequence[Listed]) -> str:
    """List all IDs. The last backup of each earlier version of Kubernetes is marked, because it undoes an upgrade."""
    last = {each.record.snapshot.version: each for each in reversed(backups)}
    marks = {each.record.id: f" (the last of {version})" for version, each in last.items() if each is not backups[0]}
    return ", ".join(each.record.id + marks.get(each.record.id, "") for each in lost)
