"""Finds out which etcd each release of Kubernetes would bring to a cluster."""

from __future__ import annotations

from collections.abc import Mapping

from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.client.supported_versions import find_upgrader
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.engine.etcd_versions import with_observed


def etcd_versions(client: RolloutClient, engine: str) -> Mapping[str, str]:
    """Return the engine's `Upgrader.etcd_versions`, corrected by what the masters' data shows. Raises KairosError.

    With another datastore, the result is empty.
    """
    upgrader = find_upgrader(engine)
    if not (upgrader and upgrader.etcd_versions and _has_etcd(client)):
        return {}
    known = upgrader.etcd_versions
    inventory = client.api.get("inventory")
    for master in (each for each in client.machines() if each.is_master):
        known = with_observed(known, inventory.get(str(master.peer), {}).get("etcd", {}))
    return known


def _has_etcd(client: RolloutClient) -> bool:
    if client.api.status().get("has_external_datastore"):
        return False
    masters = [each for each in client.machines() if each.is_master]
    if len(masters) != 1:
        return True
    if (reported := _reported(client, masters[0])) is not None:
        return reported
    newest = next(iter(BackupClient(client.api).listing()), None)
    return newest is None or newest.record.snapshot.kind == "etcd"


def _reported(client: RolloutClient, master: Machine) -> bool | None:
    """Return whether a master says that it has etcd. Agents up to 0.8.0 do not say."""
    reported = client.api.get("inventory").get(str(master.peer), {}).get("has_etcd")
    return reported if isinstance(reported, bool) else None
