"""Restores the cluster's objects from a backup, or from the data of a remaining master."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import say
from kairos_core import ControlError
from kairos_fleet.apply.layers import Layer
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.rollouts import Options, RolloutClient
from kairos_fleet.definition.kubernetes_target import KIND, minor_of
from kairos_fleet.errors import FleetError
from kairos_fleet.recovery.choices import Machine, choose_target
from kairos_fleet.recovery.colleagues import Colleagues
from kairos_fleet.recovery.definition import Rollback
from kairos_fleet.recovery.same_token import SameToken
from kairos_fleet.recovery.session import START, Session, Source
from kairos_fleet.recovery.steps import (
    FETCH_KUBECONFIG,
    PROBE,
    confirm_plan,
    finish,
    hand_over,
    print_lines,
    side_effects,
)
from kairos_fleet.rollout.order import Order
from kairos_sdk.text import format_age

VOLUMES_FOLLOW = "The volumes of lost machines are restored next, from {}. Other volumes stay as they are."


class NewNetwork(Protocol):
    """The steps that a rebuild adds to a restore. See `Rebuilder`."""

    def plan(self) -> list[str]: ...

    def adapt_settings(self, layers: Sequence[Layer]) -> list[Layer]: ...

    def prepare(self, session: Session, source: Source, master: Machine) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Choice:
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
    new_network: NewNetwork | None = None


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
            restore_cluster(client.api, Choice(backup=each.record.id, needs_version=True), options)
            return True
    raise FleetError(
        f"the rollout '{order.title}' cannot be undone, because no online machine has a backup from Kubernetes "
        f"1.{minor - 1}. If you have downloaded one, run: kairos restore FILE"
    )


def restore_cluster(client: ApiClient, choice: Choice, options: Options) -> None:
    """Show the plan of a restore, and carry it out. A dry run exits after the plan. Raises KairosError."""
    session = Session(client, "restore the cluster", say)
    backup = choice.backup
    node = choice.node
    cluster = session.cluster
    target = cluster.find(node) if node else choose_target(cluster, session.spares, session.candidates)
    session.check(restore=target.peer, origin=PROBE)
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
        rollback = _restore_survivor(session, survivor, target if node else survivor, options, choice.place)
    else:
        rollback, is_same_cluster = _restore_backup(session, choice, target, options)
    finish(session, "The cluster is restored", START if options.timeout is None else options.timeout)
    print_lines(colleagues.settle(is_restore=True))
    if choice.new_network:  # the rebuild goes on, and gives its own advice
        rollback.follow()
        return
    if not is_same_cluster:
        click.echo(f"{FETCH_KUBECONFIG} --replace")
    elif set(session.cluster.master_peers) != set(cluster.master_peers):
        click.echo(FETCH_KUBECONFIG)
    if had_several:
        click.echo("The restored cluster has one master now. To add more: kairos cluster grow --masters 3")
    rollback.follow()


def _restore_backup(session: Session, choice: Choice, target: Machine, options: Options) -> tuple[Rollback, bool]:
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
    rollback.ignore_budgets = options.ignore_budgets
    if network := choice.new_network:
        rollback.adapt_settings = network.adapt_settings
    uid = rollback.current.uid or (newest.record.snapshot.cluster_uid if newest else "")
    is_foreign = uid not in ("", snapshot.cluster_uid)
    if is_foreign and not choice.force:
        raise ControlError(
            f"{name} is a backup of another cluster than the current one. To replace the current cluster and all its "
            "pods with it, add --force"
        )
    steps: NewNetwork | SameToken | None = network
    if path and session.signer and not network and (is_foreign or not uid or _is_all_lost(session)):
        steps = SameToken(session.signer)
    when = f"{datetime.fromtimestamp(made, UTC):%Y-%m-%d %H:%M} UTC, {format_age(time.time() - made)}"
    verb = "remains" if set(session.cluster.master_peers) == {target.peer} else "becomes"
    volumes = VOLUMES_FOLLOW.format(choice.copy) if choice.copy else "The data in volumes does not go back."
    if network and choice.copy:
        volumes = f"The volumes of that time are restored next, from {choice.copy}."
    lines = [
        f"This restores the backup {name} ({when}) on {target.name}, which {verb} the only master.",
        f"- All changes to Kubernetes objects since then are lost. {volumes}",
        "- All running pods are replaced." if is_foreign else "- Workers keep the pods that are in the backup.",
        *rollback.plan(),
        *(steps.plan() if steps else ()),
        *side_effects(session, target),
    ]
    if not uid:
        lines.append(
            "- No backup is listed for comparison. If this file is from another cluster, all pods are replaced."
        )
    elif backup is None and newest and newest.record.id != name:
        lines.append(f"- The backup {newest.record.id} is newer, but no machine that holds it answers.")
    confirm_plan(session, lines, "Restore the cluster?", options)
    if path is not None:
        with session.waiting(f"the upload of {name}"):
            source = replace(source, holders=[backups.upload(path, source.blob)])
    hand_over(session, source, target, rollback, steps.prepare if steps else None)
    return rollback, bool(uid) and not is_foreign


def _is_all_lost(session: Session) -> bool:
    """Return True if no online machine runs the cluster or has a backup of it. The laptop may still remember it."""
    return not (session.cluster.ready_masters or any(each.copies for each in session.backups.listing()))


def _restore_survivor(
    session: Session, survivor: Machine, target: Machine, options: Options, place: str | None
) -> Rollback:
    """Restore the data of a remaining master, which is newer than any backup."""
    lines = [
        f"This makes {target.name} the only master, with the data that is now on {survivor.name}.",
        f"- Changes that {survivor.name} had not received from other masters are lost. Workers keep their pods.",
        *side_effects(session, target),
    ]
    confirm_plan(session, lines, "Restore the cluster?", options)
    with session.paused():
        say(f"Backing up the data of {survivor.name}.")
        try:
            source = session.final_backup(survivor)
        except ControlError as error:
            raise ControlError(f"{error}\nTo restore a backup instead, name one from: kairos backup list") from None
        rollback = Rollback(session, source, place=place)
        rollback.ignore_budgets = options.ignore_budgets
        return hand_over(session, source, target, rollback)
