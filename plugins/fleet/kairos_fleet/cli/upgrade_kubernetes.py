"""The command `kairos upgrade kubernetes`."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option
from kairos_core import PeerId, Upgrader, load_engine
from kairos_fleet.cli.backup_client import BackupClient
from kairos_fleet.cli.kubernetes_release import LocalFile, ReleaseSource
from kairos_fleet.cli.rollout_client import Options, Proposal, RolloutClient, rollout_options
from kairos_fleet.cli.rollout_waiting import RolloutCommand
from kairos_fleet.definition.kubernetes_target import (
    KIND,
    Target,
    architecture_of,
    cluster_problems,
    minor_of,
    sort_key,
)
from kairos_fleet.errors import FleetError
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.text import format_size

Files = Mapping[str, Mapping[str, LocalFile]]
"""By architecture and name."""


@click.command(cls=RolloutCommand)
@click.argument("version")
@click.option("--from", "place", metavar="DIRECTORY|URL", help="Get the files here, not from the engine's releases.")
@click.option(
    "--images", is_flag=True, help="Also send the container images of k3s or k0s, for sites without internet."
)
@click.option("--backup/--no-backup", default=True, show_default=True, help="Take a backup first.")
@rollout_options
@api_option
def kubernetes(version: str, place: str | None, images: bool, backup: bool, api: str | None, **options: Any) -> None:
    """Upgrade Kubernetes to VERSION: the masters one at a time, then the workers."""
    client = RolloutClient(ApiClient(api))
    machines = client.machines()
    upgrader = _upgrader_of([each for each in machines if each.is_master])
    version = upgrader.release_name(version)
    if problems := cluster_problems(machines, version):
        raise FleetError(f"nothing was changed, because {version} does not fit this cluster. {'. '.join(problems[:5])}")
    with tempfile.TemporaryDirectory(prefix="kairos-upgrade-") as downloads:
        source = ReleaseSource(place or upgrader.url, Path(downloads))
        target, files = _get_release(source, upgrader, version, _architectures(machines), images=images)
        previous = _previous(client, machines, target)
        proposal = Proposal(
            kind=KIND,
            title=f"Upgrade Kubernetes to {version}",
            machines=machines,
            target=target.to_json(),
            previous=previous,
            details=tuple(_details(machines, version, files)),
            drained=[each for each in machines if minor_of(each.kubernetes) not in (None, minor_of(version))],
            upload=lambda: _upload(client.api, files),
            is_lasting=True,
            masters_first=True,
            needs_backup=backup,
        )
        client.start(proposal, Options(**options))


def send_release(client: RolloutClient, wanted: Target, place: str | None) -> Target:
    """Get a release from `place` or the engine's server, and store it where the machines can fetch it.

    Return the release with its files. Raises KairosError.
    """
    upgrader = load_engine(wanted.engine).upgrader()
    if upgrader is None:
        raise FleetError(f"the engine {wanted.engine} cannot change its version. Install {wanted.version} by hand")
    with tempfile.TemporaryDirectory(prefix="kairos-upgrade-") as downloads:
        source = ReleaseSource(place or upgrader.url, Path(downloads))
        version = upgrader.release_name(wanted.version)
        architectures = _architectures([each for each in client.machines() if each.is_alive])
        target, files = _get_release(source, upgrader, version, architectures, images=False)
        for line in _details((), version, files):
            click.echo(line, err=True)
        _upload(client.api, files)
    return target


def _get_release(
    source: ReleaseSource, upgrader: Upgrader, version: str, architectures: Sequence[str], *, images: bool
) -> tuple[Target, Files]:
    files = {
        architecture: {
            file.name: source.get(file, architecture)
            for file in upgrader.release_files(version, architecture)
            if not file.is_images or images or source.has(file, architecture)
        }
        for architecture in architectures
    }
    blobs = {arch: {name: file.blob for name, file in found.items()} for arch, found in files.items()}
    return Target(upgrader.engine, version, blobs), files


def _upgrader_of(masters: Sequence[Machine]) -> Upgrader:
    if not masters:
        raise FleetError("the cluster has no master yet. See: kairos status")
    for each in masters:
        if not each.engine:
            raise FleetError(
                f"nothing was changed, because the master {each.name} cannot upgrade Kubernetes: its agent is too old "
                "or is still starting, or its engine cannot change its version. See: kairos status"
            )
    engines = sorted({each.engine for each in masters})
    if len(engines) > 1:
        raise FleetError(f"the masters run different engines ({', '.join(engines)}). Check their p2p.plugins.engine")
    upgrader = load_engine(engines[0]).upgrader()
    if upgrader is None:
        raise FleetError(f"the engine {engines[0]} on this machine cannot upgrade Kubernetes. Upgrade Kairos here")
    return upgrader


def _architectures(machines: Sequence[Machine]) -> list[str]:
    """Return the CPU architectures of the machines to upgrade. The names are self-reported, and are used in paths."""
    names = {architecture_of(each.arch) for each in machines if KIND in each.accepts}
    return sorted(name for name in names if re.fullmatch(r"[a-z0-9_]{1,16}", name))


def _previous(client: RolloutClient, machines: Sequence[Machine], target: Target) -> Mapping[str, Any] | None:
    """Return the release that an undo returns to."""
    oldest = min((each.kubernetes for each in machines if each.is_master), key=sort_key)
    last = client.orders().get(KIND)
    if oldest == target.version:  # the command is repeated, for example to add an architecture
        return last.previous if last and last.target["version"] == oldest else None
    known = (each for each in (last.target, last.previous) if each and each["version"] == oldest) if last else iter(())
    return next(known, Target(target.engine, oldest).to_json())


def _details(machines: Sequence[Machine], version: str, files: Files) -> Iterator[str]:
    known = [each for each in machines if minor_of(each.kubernetes) is not None]
    if machines:
        yield f"Installed now: {', '.join(sorted({each.kubernetes for each in known}, key=sort_key)[:5])}"
    for architecture, found in files.items():
        for name, file in found.items():
            advice = f"NOT VERIFIED: put the release's {file.checksums} in the same directory"
            check = "checksum verified" if file.is_verified else advice
            yield f"{architecture}: {name}, {format_size(file.blob.size)}, {check}"
    for each in known:
        if sort_key(each.kubernetes) > sort_key(version):
            yield f"The worker {each.name} goes back from {each.kubernetes}."
    if any(each.is_master and minor_of(each.kubernetes) != minor_of(version) for each in known):
        drain = "Each node is drained first. " * (len(machines) > 1)
        yield f"{drain}To undo a new minor version, `kairos rollout undo` restores a backup, which loses later changes."


def _upload(api: ApiClient, files: Files) -> PeerId:
    every = [file for found in files.values() for file in found.values()]
    size = format_size(sum(file.blob.size for file in every))
    click.echo(f"Storing {size} on this machine, from which the others download it", err=True)
    return [BackupClient(api).upload(file.path, file.blob) for file in every][-1]
