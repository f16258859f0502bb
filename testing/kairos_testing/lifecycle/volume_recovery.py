"""The operator's steps for volumes after a machine is lost. These functions raise Violation."""

from __future__ import annotations

import json
from dataclasses import replace

from kairos_testing.lifecycle.hosts import Host
from kairos_testing.lifecycle.model import Violation
from kairos_testing.lifecycle.observation import Row
from kairos_testing.lifecycle.world import World


async def listed_volumes(world: World) -> list[Row]:
    """Return what the master says about the user's volumes, or nothing if it does not answer."""
    listing = await world.laptop.get("volumes") if world.model.contents.claims else None
    return list(listing["volumes"]) if listing else []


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
        if row["is_stranded"] and await _has_holder(world, row["claim"]):
            raise Violation(f"the command has left the volume {row['claim']} stranded")


async def repair_volumes(world: World) -> bool:
    """Restore a volume whose machine is gone, or back up one that has lost its holders. Return True if it did."""
    for row in await listed_volumes(world):
        claim = row["claim"]
        problem = row["problem"]
        if row["progress"] or row["is_switching"]:
            continue
        if row["is_stranded"] or row["node"] not in world.hosts:
            volume = world.model.volumes[claim]
            source = [volume.exported, "--from", str(volume.export)]
            if await _has_holder(world, claim):
                source = [volume.backup]
            options = ("--to", world.live[0].name, "--replace-existing", "--yes")
            await world.terminal.run("volume", "restore", claim, *source, *options)
            return True
        if problem and problem["is_wrong"] and problem["commands"][-1:] == [f"kairos volume backup {claim}"]:
            await world.terminal.attempt("volume", "backup", claim)
            return True
    return False


async def _has_holder(world: World, claim: str) -> bool:
    """Return True if a live machine has a claim's last backup. Holders copy it to other machines by themselves."""
    volume = world.model.volumes[claim]
    rows = json.loads(await world.terminal.read("volume", "list", claim, "--json") or "[]")
    names = {name for row in rows if row["id"] == volume.backup for name in row["holders"]}
    volume.holders |= {host.disk for host in world.live if host.name in names}
    return any(host.disk in volume.holders for host in world.live)
