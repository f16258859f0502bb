"""Undoes an upgrade to a new minor version. A master cannot go back with its data, so this restores a backup."""

from __future__ import annotations

from kairos_fleet.backup.client import BackupClient
from kairos_fleet.errors import FleetError
from kairos_fleet.kubernetes.target import KIND, minor_of
from kairos_fleet.restore.commands import restore_version
from kairos_fleet.rollout.client import Options, RolloutClient
from kairos_fleet.rollout.order import Order


def undo_by_restore(client: RolloutClient, order: Order, options: Options) -> bool:
    """Undo a rollout if that takes a restore, and return True. Raises KairosError."""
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
            restore_version(client.api, each.record.id, yes=options.yes, dry_run=options.dry_run)
            return True
    raise FleetError(
        f"the rollout '{order.title}' cannot be undone, because no online machine has a backup from Kubernetes "
        f"1.{minor - 1}. If you have downloaded one, run: kairos restore FILE"
    )
