"""The commands `kairos restore`, `kairos cluster move-master` and `kairos cluster grow`."""

from __future__ import annotations

import os
import tempfile
import time
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.examples import examples
from kairos_app.cli.offsite_access import ask_destination, service_options
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.plugin_commands import run_after_loss
from kairos_app.cli.progress import confirm, no_wait_option, timeout_option, yes_option
from kairos_core import ControlError, PeerId
from kairos_fleet.cli.offsite_restore import absolute, download_backup, find_backup
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.rollouts import Options, RolloutClient
from kairos_fleet.definition.kubernetes_target import KIND, minor_of
from kairos_fleet.errors import FleetError
from kairos_fleet.recovery.choices import Machine, choose_additional, choose_target, restarted_pods
from kairos_fleet.recovery.colleagues import Colleagues
from kairos_fleet.recovery.definition import Rollback
from kairos_fleet.recovery.session import START, Session, Source
from kairos_fleet.restore_requests import Operation
from kairos_fleet.rollout.order import Order
from kairos_sdk.offsite.destination import Destination
from kairos_sdk.text import clean, format_age

_timeout_option = timeout_option(START, "How long to wait for the new masters. They keep trying afterwards.")
_no_wait_option = no_wait_option("Return when the new masters are starting.")

from_option = click.option(
    "--from", "place", metavar="DIRECTORY|URL", help="Get the backup's version of Kubernetes here, if it is missing."
)

_PROBE = "0"
"""The origin in a dry run."""

_FETCH_KUBECONFIG = "Fetch your kubeconfig again: kairos get-kubeconfig --merge"

_REPLACE_KUBECONFIG = "kairos get-kubeconfig --merge --replace"

_VOLUMES_FOLLOW = "The volumes of lost machines are restored next, from {}. Other volumes stay as they are."

_STARTING = f"The masters are starting. To follow them: kairos status --watch\n{_FETCH_KUBECONFIG}"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Choice:
    """The backup and the machine that the user has named, if any. For the other fields, see `Rollback`.

    `label` names a temporary file in the plan, which has come from the outside copy `copy`.
    """

    backup: str | None = None
    node: str | None = None
    force: bool = False
    needs_version: bool = False
    place: str | None = None
    label: str = ""
    copy: str = ""


_EXAMPLES = examples(
    {
        "kairos restore --to node-2": "Restore the newest backup, with node-2 as the new master.",
        "kairos restore 3f9a0c1d --dry-run": "Show what a return to an earlier backup would do.",
        "kairos restore s3://bucket/home --endpoint URL": "Restore everything from the copy outside the cluster.",
    }
)


@click.command("restore", epilog=_EXAMPLES)
@click.argument("backup", required=False)
@click.option("--to", "node", metavar="NODE", help="The new master. Default: an online master, a spare, or a worker.")
@click.option("--force", is_flag=True, help="Accept the backup of another cluster. All running pods are replaced.")
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing.")
@click.option("--backup", "wanted", metavar="ID", help="The backup in an outside copy.  [default: the newest]")
@service_options
@from_option
@yes_option()
@_timeout_option
@api_option
def restore(yes: bool, dry_run: bool, api: str | None, timeout: float = START, **choice: Any) -> None:
    """Restore the cluster after its master is lost. Workers keep their pods.

    This also takes a running cluster back to BACKUP, and recovers etcd without a quorum. BACKUP is an id from
    `kairos backup list`, a downloaded file, or the destination of `kairos backup mirror`. Without it, the data of a
    remaining etcd member is used, or else the newest backup.
    """
    wanted = choice.pop("wanted", None)
    service = {name: choice.pop(name, "") for name in ("endpoint", "region", "ca")}
    options = Options(yes=yes, dry_run=dry_run, timeout=timeout)
    backup = choice.get("backup") or ""
    destination = None
    if "://" in backup or os.path.isdir(backup):
        destination = ask_destination(absolute(backup), **service)
        _restore_outside_copy(ApiClient(api), destination, wanted, _Choice(**choice), options)
    elif os.sep in backup and not os.path.exists(backup):
        raise ControlError(
            f"{backup} does not exist. Name a downloaded backup, or mount the disk with the outside copy"
        )
    elif wanted is not None or any(service.values()):
        raise click.UsageError("--backup, --endpoint, --region and --ca need s3://BUCKET/PREFIX or a directory.")
    else:
        _restore(ApiClient(api), _Choice(**choice), options)
    if not dry_run:
        run_after_loss(api, yes=yes, destination=destination)


def _restore_outside_copy(
    client: ApiClient, destination: Destination, wanted: str | None, choice: _Choice, options: Options
) -> None:
    scope = client.get("backups")["scope"]
    running = _running_uid(client)
    found = find_backup(destination, wanted, scope, running)
    if wanted is None and found.index.cluster_uid == running:
        # A repeated command must not undo what has happened since the first one.
        _say(f"The cluster in {destination} is running already, so its objects stay as they are.")
        _say(f"To take them back to the newest backup, add: --backup {found.entry.id}")
        _say(f"If kubectl does not reach it: {_REPLACE_KUBECONFIG}")
        _say(_VOLUMES_FOLLOW.format(destination))
        return
    # After the loss of all machines, the new ones have formed another cluster with the same file.
    has_same_file = found.entry.scope == scope
    choice = replace(choice, label=found.entry.id, copy=destination.url, force=choice.force or has_same_file)
    with tempfile.TemporaryDirectory(prefix="kairos-backup-") as directory:
        path = Path(directory, "backup.age")
        download_backup(destination, found, path)
        _restore(client, replace(choice, backup=str(path)), options)
    if running not in ("", found.index.cluster_uid):  # the network's ledger was lost with its machines
        click.echo("Notifications, DNS names, HTTPS and WireGuard guests are not in the copy. Set up yours again.")
    if not has_same_file:
        click.echo("The copy still has the file of the lost cluster. To replace it, run again: kairos backup mirror")


def _running_uid(client: ApiClient) -> str:
    """Return the UID of the cluster if one of its masters is ready, and otherwise ""."""
    if not Session(client, "restore the cluster", _say).cluster.ready_masters:
        return ""
    return str(RolloutClient(client).definition.get("uid", ""))


def undo_by_restore(client: RolloutClient, order: Order, options: Options) -> bool:
    """Undo a rollout if that takes a restore, and return True. Raises KairosError.

    That is so after an upgrade to a new minor version, because a master cannot go back with its data.
    """
    minor = minor_of(order.target["version"]) if order.kind == KIND else None
    if minor is None or (order.previous and (minor_of(order.previous["version"]) or 0) >= minor):
        return False
    masters = [each for each in client.machines() if each.is_master]
    if all(each.is_ready and (minor_of(each.kubernetes) or minor) < minor for each in masters):
        return False  # no master has changed
    uid = client.definition.get("uid")
    for each in BackupClient(client.api).listing():
        snapshot = each.record.snapshot
        if each.copies and minor_of(snapshot.version) == minor - 1 and uid in (None, "", snapshot.cluster_uid):
            _restore(client.api, _Choice(backup=each.record.id, needs_version=True), options)
            return True
    raise FleetError(
        f"the rollout '{order.title}' cannot be undone, because no online machine has a backup from Kubernetes "
        f"1.{minor - 1}. If you have downloaded one, run: kairos restore FILE"
    )


def _restore(client: ApiClient, choice: _Choice, options: Options) -> None:
    session = Session(client, "restore the cluster", _say)
    backup = choice.backup
    node = choice.node
    cluster = session.cluster
    target = cluster.find(node) if node else choose_target(cluster, session.spares, session.candidates)
    session.check(restore=target.peer, origin=_PROBE)
    if backup is None and (serving := [each.name for each in cluster.masters if each.alive and each.engine == "ready"]):
        raise ControlError(
            f"the cluster is running on {', '.join(serving)}. To go back to an earlier state, name a backup from: "
            "kairos backup list. To change the master: kairos cluster move-master NODE"
        )
    had_several = len(cluster.master_peers) > 1
    is_same_cluster = True
    colleagues = Colleagues(session)
    if backup is None and cluster.survivors:
        survivor = target if target in cluster.survivors else cluster.survivors[0]
        rollback = _rebuild(session, survivor, target if node else survivor, options, choice.place)
    else:
        rollback, is_same_cluster = _restore_backup(session, choice, target, options)
    _finish(session, "The cluster is restored", START if options.timeout is None else options.timeout)
    _print(colleagues.settle(is_restore=True))
    if not is_same_cluster:
        click.echo(f"{_FETCH_KUBECONFIG} --replace")
    elif set(session.cluster.master_peers) != set(cluster.master_peers):
        click.echo(_FETCH_KUBECONFIG)
    if had_several:
        click.echo("The restored cluster has one master now. To add more: kairos cluster grow --masters 3")
    rollback.follow()


def _restore_backup(session: Session, choice: _Choice, target: Machine, options: Options) -> tuple[Rollback, bool]:
    """Restore a backup. Also return True if it is known to be a backup of the current cluster."""
    backups = session.backups
    backup = choice.backup
    if backup is not None and (os.path.exists(backup) or os.sep in backup or backup.endswith(".age")):
        path = Path(backup)
        file = backups.inspect(Path(backup))
        name = choice.label or backup
        made = file.time
        snapshot = file.snapshot
        source = Source(file.blob, file.key, (), snapshot=snapshot, targets=file.targets)
    else:
        path = None
        listed = backups.find(backup)
        name = listed.record.id
        made = listed.record.time
        snapshot = listed.record.snapshot
        source = session.source(listed)
    newest = next(iter(backups.listing()), None)
    rollback = Rollback(session, source, needs_version=choice.needs_version, place=choice.place, ends_rollouts=True)
    uid = rollback.current.uid or (newest.record.snapshot.cluster_uid if newest else "")
    is_foreign = uid not in ("", snapshot.cluster_uid)
    if is_foreign and not choice.force:
        raise ControlError(
            f"{name} is a backup of another cluster than the current one. To replace the current cluster and all its "
            "pods with it, add --force"
        )
    when = f"{datetime.fromtimestamp(made, UTC):%Y-%m-%d %H:%M} UTC, {format_age(time.time() - made)}"
    verb = "remains" if set(session.cluster.master_peers) == {target.peer} else "becomes"
    volumes = _VOLUMES_FOLLOW.format(choice.copy) if choice.copy else "The data in volumes does not go back."
    lines = [
        f"This restores the backup {name} ({when}) on {target.name}, which {verb} the only master.",
        f"- All changes to Kubernetes objects since then are lost. {volumes}",
        "- All running pods are replaced." if is_foreign else "- Workers keep the pods that are in the backup.",
        *rollback.plan(),
        *_side_effects(session, target),
    ]
    if not uid:
        lines.append(
            "- No backup is listed for comparison. If this file is from another cluster, all pods are replaced."
        )
    elif backup is None and newest and newest.record.id != name:
        lines.append(f"- The backup {newest.record.id} is newer, but no machine that holds it answers.")
    _confirm(session, lines, "Restore the cluster?", options)
    if path is not None:
        with session.waiting(f"the upload of {name}"):
            source = replace(source, holders=[backups.upload(path, source.blob)])
    return _hand_over(session, source, target, rollback), bool(uid) and not is_foreign


def _rebuild(session: Session, survivor: Machine, target: Machine, options: Options, place: str | None) -> Rollback:
    """Restore the data of a remaining master, which is newer than any backup."""
    lines = [
        f"This makes {target.name} the only master, with the data that is now on {survivor.name}.",
        f"- Changes that {survivor.name} had not received from other masters are lost. Workers keep their pods.",
        *_side_effects(session, target),
    ]
    _confirm(session, lines, "Restore the cluster?", options)
    with session.paused():
        _say(f"Backing up the data of {survivor.name}.")
        try:
            source = session.final_backup(survivor)
        except ControlError as error:
            raise ControlError(f"{error}\nTo restore a backup instead, name one from: kairos backup list") from None
        return _hand_over(session, source, target, Rollback(session, source, place=place))


@click.command("move-master")
@click.argument("node", required=False, shell_complete=complete_nodes)
@click.option("--cancel", is_flag=True, help="End an interrupted move, and start the old master again.")
@from_option
@yes_option()
@_timeout_option
@_no_wait_option
@api_option
def move_master(  # noqa: PLR0913 - one parameter for each option
    node: str | None,
    cancel: bool,
    yes: bool,
    api: str | None,
    *,
    place: str | None = None,
    timeout: float = START,
    no_wait: bool = False,
) -> None:
    """Move the only master to another node. No write is lost: the API pauses meanwhile. Workers keep their pods."""
    if cancel == (node is not None):
        raise click.UsageError("give either NODE or --cancel.")
    session = Session(ApiClient(api), "move the master", _say, Operation.MOVE_MASTER)
    cluster = session.cluster
    if node is None:
        if not cluster.is_paused:
            raise ControlError("no move is in progress, so there is nothing to cancel. See: kairos status")
        session.order()
        click.echo("The API server starts again. Watch it: kairos status --watch")
        return
    target = cluster.find(node)
    if len(cluster.master_peers) > 1:
        raise ControlError(
            f"this cluster has several masters, so none needs to be moved. Run: kairos role set {node} master/ha, and "
            "then on the master to retire: kairos leave"
        )
    colleagues = Colleagues(session)
    if target.peer not in cluster.master_peers or cluster.is_paused:
        _move(session, target, place, yes=yes)
    if no_wait:
        click.echo(_STARTING)
        return
    _finish(session, "The cluster runs", timeout)
    _print(colleagues.settle(is_restore=False))
    click.echo(_FETCH_KUBECONFIG)


def _move(session: Session, target: Machine, place: str | None, *, yes: bool) -> None:
    cluster = session.cluster
    masters = cluster.survivors if cluster.is_paused else cluster.ready_masters
    if not masters:
        raise ControlError("the master is not ready, so it cannot hand over its data. If it is lost: kairos restore")
    session.check(restore=target.peer, origin=_PROBE)
    lines = [
        f"This moves the master from {masters[0].name} to {target.name}. The API is unavailable meanwhile.",
        f"- No write is lost, and workers keep their pods. Volumes on {masters[0].name} do not move.",
        *_side_effects(session, target),
    ]
    _confirm(session, lines, "Move the master?", Options(yes=yes))
    checked = None
    if not cluster.is_paused:
        _say(f"Checking with a backup that {target.name} can take over.")
        with session.waiting(f"{masters[0].name} to take a backup"):
            trial = session.source(session.backups.create())
        checked = Rollback(session, trial, place=place)
        checked.stage(target, trial)
    with session.paused():
        _say("The API is paused. Taking the final backup.")
        source = session.final_backup(masters[0])
        rollback = checked.continue_with(source) if checked else Rollback(session, source, place=place)
        _hand_over(session, source, target, rollback)


@click.command("grow")
@click.argument("nodes", nargs=-1, metavar="[NODE]...", shell_complete=complete_nodes)
@click.option("--masters", type=click.IntRange(2, 9), required=True, help="The number of masters: 3 or 5.")
@yes_option()
@_timeout_option
@_no_wait_option
@api_option
def grow(  # noqa: PLR0913 - one parameter for each option
    nodes: tuple[str, ...], masters: int, yes: bool, api: str | None, *, timeout: float = START, no_wait: bool = False
) -> None:
    """Promote workers to masters. Three masters survive the loss of one. NODEs and spares are chosen first."""
    if masters % 2 == 0:
        raise click.UsageError(
            f"{masters} masters tolerate no more failures than {masters - 1} masters. Use an odd number."
        )
    session = Session(ApiClient(api), "add masters", _say, Operation.GROW)
    cluster = session.cluster
    if len(cluster.master_peers) > masters:
        raise ControlError(
            f"the cluster already has {len(cluster.master_peers)} masters. To remove one, run on it: kairos leave"
        )
    if len(cluster.master_peers) < masters:
        if len(cluster.ready_masters) < len(cluster.master_peers):
            raise ControlError("all masters must be ready before more are added. See: kairos status")
        added = choose_additional(cluster, masters, nodes, session.spares)
        first = cluster.ready_masters[0]
        session.check(add=[machine.peer for machine in added])
        lines = [
            f"This promotes {', '.join(machine.name for machine in added)} to masters. Their pods may restart.",
            "- A backup is made first, unless the data is in an external database.",
            "- A SQLite datastore is converted to etcd, permanently; the API pauses meanwhile.",
        ]
        _confirm(session, lines, "Add the masters?", Options(yes=yes))
        _say(f"Preparing {first.name} for more masters.")
        session.prepare_growth(first)
        session.order(add=[machine.peer for machine in added])
    if no_wait:
        click.echo(_STARTING)
        return
    _finish(session, "The cluster runs", timeout)
    click.echo(_FETCH_KUBECONFIG)


def _hand_over(session: Session, source: Source, target: Machine, rollback: Rollback) -> Rollback:
    _say(f"Preparing the backup on {target.name}.")
    origin = rollback.stage(target, source)
    rollback.order(origin, PeerId.parse(target.peer))
    session.order(restore=target.peer, origin=origin)
    _say(f"{target.name} takes over. It continues if you stop this command.")
    return rollback


def _side_effects(session: Session, target: Machine) -> list[str]:
    """Return the lines of a plan about the new master's pods, the other masters, and colleagues' kubeconfigs."""
    others = [each.name for each in session.cluster.masters if each.name != target.name]
    forced = session.forced_masters(target.peer)
    return [
        *restarted_pods(session.cluster, target),
        *(f"- {name} keeps its old data on disk, and rejoins as a worker when it is online." for name in others),
        *(f"- The role that was set for {name} goes back to auto." for name in forced.values()),
        *Colleagues(session).plan(target),
    ]


def _finish(session: Session, result: str, timeout: float) -> None:
    session.wait_for_masters(timeout)
    names = ", ".join(each.name for each in session.cluster.masters)
    click.echo(f"{result} on {clean(names, 500)}.")


def _confirm(session: Session, lines: list[str], question: str, options: Options) -> None:
    """Print a plan, and return if the user accepts it. A dry run exits here. Raises ControlError."""
    for line in lines:
        _say(line)
    warn_of_activities(session.client)  # all machines lose the API server for a while
    if options.dry_run:
        click.get_current_context().exit()
    confirm(question, yes=options.yes)


def _print(lines: list[str]) -> None:
    for line in lines:
        click.echo(clean(line, 1000))


def _say(line: str) -> None:
    click.echo(clean(line, 1000), err=True)
