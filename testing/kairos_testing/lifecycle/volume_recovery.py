"""The operator's steps for volumes after a machine is lost. These functions raise Violation."""

from __future__ import annotations

from dataclasses import replace

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Violation, Volume
from kairos_testing.lifecycle.observation import Observation, Row
from kairos_testing.lifecycle.stored_backups import StoredBackup
from kairos_testing.lifecycle.world import World


async def listed_volumes(world: World) -> list[Row]:
    """Return what the master says about the user's volumes, or nothing if it does not answer."""
    listing = await world.laptop.get("volumes") if world.model.contents.claims else None
    return list(listing["volumes"]) if listing else []


def are_volumes_idle(status: Row) -> bool:
    """Return True if a status shows that no volume is moved or restored. Other work, such as a rollout, may remain."""
    return "activities" in status and not any(each["kind"].startswith("volume-") for each in status["activities"])


async def make_room(world: World, leaving: Host) -> None:
    """Uncordon a Node if no other one could take the volumes of a machine that leaves."""
    contents = world.model.contents
    others = [host.name for host in world.live if host is not leaving]
    if contents.claims and others and contents.cordons.keys() >= set(others):
        world.terminal.note(f"  kubectl: uncordon {others[0]}")
        await world.api.ask("PATCH", f"/api/v1/nodes/{others[0]}", {"metadata": {}, "spec": {"unschedulable": None}})
        cordons = {name: disk for name, disk in contents.cordons.items() if name != others[0]}
        world.model.contents = replace(contents, cordons=cordons)


async def require_recovered(world: World) -> None:
    """Check that the command that gave up a machine has restored each volume whose last backup is online."""
    for row in await listed_volumes(world):
        if row["is_stranded"] and _restorable(world, row["claim"]):
            raise Violation(f"the command has left the volume {row['claim']} stranded")


async def repair_volumes(world: World) -> bool:
    """Restore a volume whose machine is gone, or back up one that has lost its holders. Return True if it did."""
    for row in await listed_volumes(world):
        claim = row["claim"]
        problem = row["problem"]
        if row["progress"] or row["is_switching"]:
            continue
        if row["is_stranded"] or world.machine_of(row["node"]) not in world.hosts:
            volume = world.model.volumes[claim]
            backup = _restorable(world, claim)
            source = [backup.id] if backup else [volume.exported, "--from", str(volume.export)]
            options = ("--to", world.live[0].name, "--replace-existing", "--yes")
            await world.terminal.run("volume", "restore", claim, *source, *options)
            if backup is None:
                _fall_back(volume, volume.exported, volume.exported_number)
            elif backup.id not in volume.good_backups:
                volume.scheduled |= {backup.id}
            return True
        if problem and problem["is_wrong"] and problem["commands"][-1:] == [f"kairos volume backup {claim}"]:
            await world.terminal.attempt("volume", "backup", claim)
            return True
    return False


def confirm_volumes(world: World, seen: Observation) -> None:
    """Record the scheduled backups of a settled cluster, and the older data of a volume that has lost its backup."""
    for claim, view in seen.volumes.items():
        volume = world.model.volumes[claim]
        if view.data is None:
            continue
        if view.data < volume.saved:
            _fall_back(volume, "", view.data)
        volume.scheduled |= {each.id for held in view.backups.values() for each in held if each.time > volume.time}


def _fall_back(volume: Volume, backup: str, number: int) -> None:
    """Record that a volume has older data, because no live machine had its last backup."""
    volume.backup = backup
    volume.saved = number
    volume.disk = ""


def _restorable(world: World, claim: str) -> StoredBackup | None:
    """Return the best backup on a live machine that is no older than the last one that the operator has taken."""
    volume = world.model.volumes[claim]
    held = [each for host in world.live for each in host.backups_of(claim)]
    known = [each for each in held if each.id in volume.good_backups]
    return max(known or [each for each in held if each.time > volume.time], default=None)
