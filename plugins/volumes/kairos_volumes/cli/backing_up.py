"""The commands that take backups, schedule them, and delete them."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence

import click

from kairos_app.cli.options import api_option
from kairos_app.cli.output import print_line
from kairos_app.cli.progress import confirm, duration_option, no_wait_option, timeout_option, yes_option
from kairos_core import ControlError
from kairos_sdk.retention import MANUAL_DAYS
from kairos_volumes.advice import mount_or_restore, start_or_restore
from kairos_volumes.catalog.backups import Backup, Document, format_time
from kairos_volumes.cli.backup_watch import BackupWatch
from kairos_volumes.cli.choices import owner_of
from kairos_volumes.cli.client import VolumeClient, parse_claim
from kairos_volumes.orders import BackupOrder, PlannedMove
from kairos_volumes.outside_claims import claims_in
from kairos_volumes.record import latest_date
from kairos_volumes.topics import report_key

_KEPT = "The copy outside the cluster keeps its backups, because it was set up with --keep-all"

claim_argument = click.argument("claim", callback=parse_claim)


@click.command()
@claim_argument
@click.option("--accept", is_flag=True, help="After a break in the data, take the present data for the right one.")
@timeout_option("6h", "How long to wait. The backup continues afterwards.", parameter="wait")
@no_wait_option("Return when the backup is ordered.")
@api_option
def backup(claim: str, wait: float, api: str | None, accept: bool = False, no_wait: bool = False) -> None:
    """Back up a volume now, with the other claims of its pods. The pods pause briefly.

    The backup is kept for 30 days.
    """
    client = VolumeClient(api)
    application = client.application(claim)
    if no_wait:
        _send_order(client, application.volume, secrets.token_hex(4), accepts=accept)
        print_line(f"A backup of {claim} is ordered. To see it: kairos volume list {claim}")
    else:
        take_backups(client, application.frozen_with(application.volume), wait, accepts=accept)
    print_line(f"This backup is kept for {MANUAL_DAYS} days.")


def take_backups(
    client: VolumeClient,
    volumes: Sequence[Document],
    wait: float,
    *,
    accepts: bool = False,
    move: PlannedMove | None = None,
) -> dict[str, Backup]:
    """Order a complete backup of each volume, wait for them, and print the results. Raises KairosError.

    If they are the first backups of a `move`, its cancellation ends the wait.
    """
    names: list[str] = []
    taken: dict[str, Backup] = {}
    failures = []
    advice = "Fix the cause, and try again. See: kairos status"
    planned = dict(zip(move.claims, move.backups, strict=True)) if move else {}
    for volume in volumes:
        claim = volume["claim"]
        if found := _taken_for(client, volume, names):  # one order covers all claims that are frozen together
            report = _report_on(client, claim)
        else:
            order = _send_order(client, volume, planned.get(claim) or secrets.token_hex(4), accepts=accepts)
            report = _wait_for_backup(client, volume, order, wait, move)
            names.append(report["order"])
            found = _taken_for(client, volume, names[-1:])
        if found is None:
            failures.append(f"cannot back up {claim}: {report['error'] or _why_not_listed(client)}")
            if report.get("lacks_directory"):
                advice = mount_or_restore(claim)
            continue
        if move and report.get("follower") and not _is_near_target(client, found, move):
            report = _wait_for_second_copy(client, claim, wait, move)
            found = _taken_for(client, volume, names) or found
        _say_result(client, found, report)
        taken[claim] = found
        if found.record.missing:
            failures.append(f"the backup of {claim} is incomplete: {found.record.missing}")
    if failures:
        raise ControlError(f"{'; '.join(failures).rstrip('.')}. {advice}")
    return taken


def _why_not_listed(client: VolumeClient) -> str:
    if client.silent:
        return f"{', '.join(client.silent)} may have the backup, but did not answer in time"
    return "no holder lists the backup. Check that the clocks of this machine and the node agree"


def _report_on(client: VolumeClient, claim: str) -> Document:
    volumes = client.listing(claim, is_fresh=False)["volumes"]
    return dict(volumes[0]["report"] or {}) if volumes else {}


def _taken_for(client: VolumeClient, volume: Document, names: Sequence[str]) -> Backup | None:
    """Return the backup that a volume's machine has taken for one of these orders."""
    backups = client.backups(volume["claim"]) if names else []
    mine = (each for each in backups if str(each.record.author) == owner_of(volume))
    return next((each for each in mine if each.record.order.startswith(tuple(names))), None)


def _send_order(client: VolumeClient, volume: Document, name: str, *, accepts: bool) -> BackupOrder:
    claim = volume["claim"]
    owner = owner_of(volume)
    if volume["is_switching"]:
        raise ControlError(f"{claim} is being restored or moved. See: kairos volume list")
    if not owner and not volume["node"]:
        raise ControlError(f"no pod has used {claim} yet, so it has no data")
    if volume["is_stranded"] or not volume["is_online"]:
        advice = start_or_restore(client.name_of(volume), claim)
        raise ControlError(f"the machine with the data of {claim} is not online. {advice}")
    order = BackupOrder(id=name, owner=owner, uid=report_key(volume["uid"]), time=int(time.time()), accepts=accepts)
    client.orders("back up a volume")("backup", claim, order.to_json())
    return order


def _wait_for_backup(
    client: VolumeClient, volume: Document, order: BackupOrder, wait: float, move: PlannedMove | None
) -> Document:
    """Return the node's report once it has handled an order, or a later one that has replaced it."""
    claim = volume["claim"]
    names = {order.id}
    watch = BackupWatch(client, "backing up")

    def is_done(latest: Document) -> bool:
        if move is not None:
            require_not_cancelled(client, move)
        if latest["report"] and latest["report"]["order"] in names:
            return True
        if owner_of(latest) != order.owner and not latest["is_switching"]:
            raise ControlError(
                f"{claim} has moved to {latest['node']} meanwhile. Check it with kairos volume list, and run this again"
            )
        if watch.is_node_lost(latest) or (latest["report"] is None and (latest["problem"] or {}).get("is_wrong")):
            raise ControlError(f"{volume['node']} is offline, or does not run the plugin volumes. See: kairos status")
        # A claim has only one order, so the node may never see this one.
        later = BackupOrder.from_json(client.signed_value("backup", claim))
        if later and later.id not in names and later.time >= order.time:
            if order.accepts and not later.accepts:
                raise ControlError(f"a later command has replaced this one. Run: kairos volume backup {claim} --accept")
            names.add(later.id)
        return False

    return dict(client.wait(claim, is_done, watch.describe, wait)["report"])


def _is_near_target(client: VolumeClient, backup: Backup, move: PlannedMove) -> bool:
    sites = {each["peer"]: each.get("site") for each in client.status["machines"]}
    site = sites.get(move.target)
    return any(peer == move.target or (site and sites.get(peer) == site) for peer in backup.holders)


def _wait_for_second_copy(client: VolumeClient, claim: str, wait: float, move: PlannedMove) -> Document:
    """Return the node's report once the other site has a backup. Otherwise, the data would cross the line twice."""
    watch = BackupWatch(client, "copying the backup to the other site")

    def is_done(latest: Document) -> bool:
        require_not_cancelled(client, move)
        if watch.is_node_lost(latest):
            raise ControlError(f"{latest['node']} is offline. When it is back, run the command again to continue")
        return not (latest["report"] or {}).get("follower")

    return dict(client.wait(claim, is_done, watch.describe, wait)["report"] or {})


def require_not_cancelled(client: VolumeClient, move: PlannedMove) -> None:
    """Raise ControlError if the operator has cancelled a move whose orders are not sent yet."""
    if client.signed_value("cancel", move.claims[0]) == move.id:
        raise ControlError(f"the move of {', '.join(move.claims)} was cancelled, so nothing was changed")


def _say_result(client: VolumeClient, backup: Backup, report: Document) -> None:
    record = backup.record
    pause = f" Its pods paused for {record.frozen_ms / 1000:.2f} s." if record.frozen_ms else ""
    print_line(f"Backup {backup} of {record.claim} is stored on {', '.join(sorted(backup.holders.values()))}.{pause}")
    if backup.holders.keys() == {str(record.author)}:
        _warn_of_own_copy(client)
    if report.get("follower") and len(backup.holders) == 1:
        print_line(f"It can be restored now. Its second copy is on its way to {report['follower']}.")
    if report.get("error"):
        print_line(f"A copy is missing. {report['error']}")
    if record.has_dump:
        print_line("Its pod's backup command has run in place of the freeze.")
    elif record.live and not record.missing:
        print_line(f"It may be inconsistent, because {record.live}.")
    if record.break_reason:
        print_line(f"Its data has a break: {record.break_reason}.")
        restore = f"kairos volume restore {record.claim} {record.before_break}"
        print_line(f"  If the present data is right: kairos volume backup {record.claim} --accept")
        print_line(f"  To get the earlier data back, and set the present data aside: {restore}")


def _warn_of_own_copy(client: VolumeClient) -> None:
    print_line("That is the volume's own machine, so this copy does not survive its loss.")
    if offline := [each["name"] for each in client.status["machines"] if each["role"] and not each["alive"]]:
        print_line(f"Other machines copy it when they return. Offline: {', '.join(sorted(offline))}")


@click.command()
@yes_option()
@api_option
def enable(yes: bool, api: str | None) -> None:
    """Turn the regular backups of volumes on."""
    client = VolumeClient(api)
    send = client.orders("turn on backups of volumes")
    print_line("Each node will back up its local volumes regularly, by default every hour.")
    print_line("- The pods of a volume pause while its changed files are read, by default for 10 s at most.")
    print_line("- Two other machines hold each backup. By default, each uses up to half of its disk for all of them.")
    confirm("Turn on backups of volumes?", yes=yes)
    send("enable", "", True)
    print_line("Backups of volumes are on, except on machines with p2p.volumes.enable: false. See: kairos volume list")


@click.command()
@api_option
def disable(api: str | None) -> None:
    """Turn the regular backups of volumes off. Existing backups stay."""
    VolumeClient(api).orders("turn off backups of volumes")("enable", "", False)
    print_line("Backups of volumes are off. To turn them on again: kairos volume enable")


@click.command()
@claim_argument
@duration_option("--older-than", default="0s", help="Keep the backups that are younger than this.")
@yes_option()
@api_option
def forget(claim: str, older_than: float, yes: bool, api: str | None) -> None:
    """Delete the backups of a claim from all machines, also from offline ones, and from the outside copy."""
    client = VolumeClient(api)
    if older_than and any(each.get("code") == "clock-skew" for each in client.status.get("findings", ())):
        raise ControlError(
            "cannot tell the age of the backups, because the clock of this machine differs from the network's. "
            "Set it with `date -s`, or with a time server: timedatectl set-ntp true"
        )
    before = max(time.time() - older_than, 0)
    send = client.orders("delete backups")
    backups = client.backups(claim)
    outside = client.outside
    deleted = [
        record.id for record, _ in backups if latest_date(record.time, record.clock, before, time.time()) <= before
    ]
    # The list of the copy lacks a claim whose first upload is still running.
    is_outside = bool(outside.get("cluster_uid") and (deleted or outside.get("more") or claim in claims_in(outside)))
    is_kept = is_outside and bool(outside.get("keeps_all"))
    if not deleted and (is_kept or not is_outside):
        message = f"no online machine has a backup of {claim} from before {format_time(before)}"
        raise ControlError(f"{message}. {_KEPT}" if is_kept else message)
    if deleted:
        count = f"{len(deleted)} of the {len(backups)}"
        print_line(f"This deletes {count} backups of {claim}: all from before {format_time(before)}.")
        if (name := backups[0].record.before_break) in deleted:
            print_line(f"That includes {name}, the last good backup from before a break in the data.")
    if is_kept:
        print_line(f"{_KEPT}.")
    elif is_outside:
        print_line(f"The copy outside the cluster loses all its backups of {claim} from before {format_time(before)}.")
    confirm("Delete them permanently?", yes=yes)
    send("forget", claim, before)
    if is_outside and not is_kept:
        send("expire", claim, [before, outside["cluster_uid"]])
    print_line("The machines delete them now.")
