"""The command `kairos upgrade agent`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option
from kairos_core import PeerId
from kairos_fleet.agent.action import ADVICE
from kairos_fleet.agent.archive import KIND, Archive, read_archive, release_of
from kairos_fleet.backup.client import BackupClient
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient, rollout_options
from kairos_fleet.rollout.planning import Machine

_TOO_OLD = "is too old for this command, or still starting. Upgrade it on that machine"


@click.command()
@click.argument("files", nargs=-1, required=True, metavar="ARCHIVE...", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--sha256", multiple=True, metavar="HEX", help="An archive's checksum.  [default: from SHA256SUMS]")
@rollout_options
@api_option
def agent(files: tuple[Path, ...], sha256: tuple[str, ...], api: str | None, **options: Any) -> None:
    """Upgrade Kairos on all machines, in turns.

    Name one kairos-VERSION-linux-ARCH.tar.gz for each architecture. One worker goes first. A machine whose new agent
    does not work returns to its previous version, and the rollout halts. Kubernetes keeps running.
    """
    paths = {read_archive(file, sha256): file for file in files}
    archives = {each.arch: each for each in paths}
    if len(archives) < len(paths) or len({release_of(each.build) for each in paths}) > 1:
        raise FleetError("the archives must have the same version, and a different architecture each")
    client = RolloutClient(ApiClient(api))
    changes = _changes(client, archives)
    if not changes:
        click.echo("No machine would change.")
        return
    needed = [archives[arch] for arch in sorted({each["arch"] for each in changes.values()})]

    def upload() -> PeerId:
        return [BackupClient(client.api).upload(paths[each], each.blob) for each in needed].pop()

    steps = sorted({f"{each['build']} -> {archives[each['arch']].build} ({each['arch']})" for each in changes.values()})
    proposal = Proposal(
        kind=KIND,
        title=f"Upgrade Kairos to {needed[0].build.rpartition('-')[0] or needed[0].build}",
        machines=list(changes),
        target={"archives": {each.arch: each.to_json() for each in needed}},
        previous={"leave": [each.build for each in needed]},
        details=steps,
        upload=upload,
        canary=True,
    )
    client.start(proposal, Options(**options))


def _changes(client: RolloutClient, archives: Mapping[str, Archive]) -> dict[Machine, Mapping[str, str]]:
    """Return the machines to upgrade, with their inventories, and print the skipped ones. Raises FleetError."""
    inventories, changes = client.api.get("inventory"), {}
    for machine in client.machines():
        inventory = inventories.get(str(machine.peer), {})
        if inventory.get("install") != "archive":
            advice = ADVICE.get(inventory.get("install", ""), _TOO_OLD)
            click.echo(f"Warning: {machine.name} is left out of the upgrade: its agent {advice}.", err=True)
            continue
        archive = archives.get(inventory["arch"])
        if archive is None and KIND in machine.accepts:
            raise FleetError(
                f"nothing was changed, because {machine.name} has the architecture {inventory['arch']}, and the "
                f"archives are for {', '.join(sorted(archives))}. Name one archive for each architecture"
            )
        if archive and release_of(archive.build) < release_of(inventory["build"]):
            raise FleetError(
                f"nothing was changed, because {archive.build} is older than {inventory['build']} on {machine.name}. "
                "To take back the last upgrade, run: kairos rollout undo agent"
            )
        if archive and archive.build != inventory["build"]:
            changes[machine] = inventory
    return changes
