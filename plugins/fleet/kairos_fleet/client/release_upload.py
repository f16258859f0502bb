"""Gets the files of a Kubernetes release, and stores them where the machines can fetch them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.output import printable
from kairos_core import PeerId, Upgrader, load_engine
from kairos_core.version import release_order
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.install_settings import releases_for
from kairos_fleet.client.kubernetes_release import LocalFile, ReleaseSource
from kairos_fleet.client.rollouts import RolloutClient
from kairos_fleet.definition.kubernetes_target import KIND, Target, architecture_of, minor_of
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.engine.etcd_versions import is_etcd_downgrade
from kairos_sdk.engine.release_choice import ReleaseChooser
from kairos_sdk.errors import OperationError
from kairos_sdk.host.kept_downloads import download_directory
from kairos_sdk.text import format_size

Files = Mapping[str, Mapping[str, LocalFile]]
"""By architecture and name."""


def send_release(client: RolloutClient, wanted: Target, place: str | None) -> Target:
    """Get a release from `place`, the cluster's mirror or the engine's server, and store it for the machines.

    Return the release with its files. Raises KairosError.
    """
    upgrader = load_engine(wanted.engine).upgrader()
    if upgrader is None:
        raise OperationError(f"the engine {wanted.engine} cannot change its version. Install {wanted.version} by hand")
    with download_directory(f"{wanted.engine} {wanted.version}") as downloads:
        releases = releases_for(client, upgrader, wanted.version, place)
        version = upgrader.release_name(wanted.version)
        architectures = architectures_of([each for each in client.machines() if each.is_alive])
        source = open_source(releases, upgrader, version, architectures, downloads)
        target, files = get_release(source, upgrader, version, architectures, images=False)
        for line in describe_release((), version, files):
            click.echo(line, err=True)
        upload_release(client.api, files)
    return target


def open_source(
    releases: ReleaseChooser, upgrader: Upgrader, version: str, architectures: Sequence[str], downloads: Path
) -> ReleaseSource:
    """Return the source of a version. Raises KairosError.

    The cluster's mirror may have only its first release, or be reachable only from its machines. Then this warns, and
    returns the engine's server.
    """
    if releases.is_named or not releases.mirror:
        return ReleaseSource(releases.place, downloads)
    try:
        source = ReleaseSource(releases.mirror, downloads)
        for architecture in architectures:
            source.check_offers(upgrader, version, architecture)
    except OperationError as error:
        click.echo(f"Warning: using {upgrader.url} instead of the cluster's mirror: {printable(error)}", err=True)
        return ReleaseSource(upgrader.url, downloads)
    return source


def get_release(
    source: ReleaseSource, upgrader: Upgrader, version: str, architectures: Sequence[str], *, images: bool
) -> tuple[Target, Files]:
    """Get the files of a version for each architecture. Raises KairosError."""
    files = {each: source.files(upgrader, version, each, images=images) for each in architectures}
    blobs = {arch: {name: file.blob for name, file in found.items()} for arch, found in files.items()}
    return Target(upgrader.engine, version, blobs), files


def architectures_of(machines: Sequence[Machine]) -> list[str]:
    """Return the CPU architectures of the machines to upgrade. The names are self-reported, and are used in paths."""
    names = {architecture_of(each.arch) for each in machines if KIND in each.accepts}
    return sorted(name for name in names if re.fullmatch(r"[a-z0-9_]{1,16}", name))


def describe_release(
    machines: Sequence[Machine], version: str, files: Files, *, has_database: bool = False
) -> Iterator[str]:
    """Yield the lines of a plan about a release, and about its effect on these machines.

    With `has_database`, the cluster's objects are in an external database.
    """
    known = [each for each in machines if minor_of(each.kubernetes) is not None]
    if machines:
        yield f"Installed now: {', '.join(sorted({each.kubernetes for each in known}, key=release_order)[:5])}"
    for architecture, found in files.items():
        for name, file in found.items():
            advice = f"NOT VERIFIED: put the release's {file.checksums} in the same directory"
            check = "checksum verified" if file.is_verified else advice
            yield f"{architecture}: {name}, {format_size(file.blob.size)}, {check}"
    for each in known:
        if release_order(each.kubernetes) > release_order(version):
            yield f"The worker {each.name} goes back from {each.kubernetes}."
    if any(each.is_master and minor_of(each.kubernetes) != minor_of(version) for each in known):
        drain = "Each node is drained first. " * (len(machines) > 1)
        undo = "To undo a new minor version, `kairos rollout undo` restores a backup, which loses later changes."
        if has_database:
            undo = "Dump the external database first: no backup has its objects, and `kairos rollout undo` needs them."
        yield f"{drain}{undo}"


def describe_etcd_change(machines: Sequence[Machine], version: str, etcd: Mapping[str, str]) -> Iterator[str]:
    """Yield a line of the plan if a patch release is as hard to undo as a new minor version."""
    patched = (
        each.kubernetes for each in machines if each.is_master and minor_of(each.kubernetes) == minor_of(version)
    )
    if any(is_etcd_downgrade(etcd, version, each) for each in patched):
        yield (
            "This release has a new minor version of etcd. To undo it, `kairos rollout undo` restores a backup, which "
            "loses later changes."
        )


def upload_release(api: ApiClient, files: Files) -> PeerId:
    """Store the files in the local agent, and return its peer ID. Raises KairosError."""
    every = [file for found in files.values() for file in found.values()]
    size = format_size(sum(file.blob.size for file in every))
    click.echo(f"Storing {size} on this machine, from which the others download it", err=True)
    return [BackupClient(api).upload(file.path, file.blob) for file in every][-1]
