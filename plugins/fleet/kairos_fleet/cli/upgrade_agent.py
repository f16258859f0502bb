"""The command `kairos upgrade agent`."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.minimum_version import member_versions, refuse_old_versions
from kairos_app.cli.downloads import DownloadPrinter
from kairos_app.cli.options import api_option
from kairos_app.cli.plugins.plugin_commands import archive_for_upgrade
from kairos_app.install.bundled_plugins import agreed_plugins
from kairos_core import PeerId
from kairos_core.version import version_numbers
from kairos_fleet.agent.action import ADVICE
from kairos_fleet.agent.archive import KIND, Archive, read_archive
from kairos_fleet.agent.plugin_changes import PluginChanges, named_plugins
from kairos_fleet.client.backups import BackupClient
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient, rollout_options
from kairos_fleet.client.supported_versions import refuse_old_members
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.engine.release_directory import ReleaseDirectory, local_path
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.kept_downloads import download_directory
from kairos_sdk.host.releases import Release

_NOT_REPORTED = "is still starting, or lacks the plugin fleet. Upgrade it on that machine"


@click.command()
@click.argument("files", nargs=-1, metavar="[ARCHIVE]...")
@click.option("--from", "place", metavar="DIRECTORY", help="Take the archives from here, as from `kairos fetch`.")
@click.option("--sha256", multiple=True, metavar="HEX", help="An archive's checksum.  [default: from SHA256SUMS]")
@click.option(
    "--release-key",
    envvar="KAIROS_RELEASE_KEY",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="The SSH public key with which SHA256SUMS must be signed.",
)
@click.option("--with-plugin", "added", multiple=True, metavar="NAME", help="Add a plugin that the machines omit.")
@click.option("--without-plugin", "without", multiple=True, metavar="NAME", help="Drop a plugin from the machines.")
@rollout_options
@api_option
def agent(
    files: tuple[str, ...], sha256: tuple[str, ...], release_key: Path | None, api: str | None, **options: Any
) -> None:
    """Upgrade Kairos on all machines, in turns.

    Name one kairos-VERSION-linux-ARCH.tar.gz for each architecture, as a file or a URL. Without an archive, the
    machines get this computer's Kairos. In both cases, they also get this computer's third-party plugins.

    One worker goes first. A machine whose new agent does not work returns to its previous version, and the rollout
    halts. Kubernetes keeps running, and each machine keeps its choice of plugins.
    """
    if (place := options.pop("place", None)) is not None:
        if files:
            raise click.UsageError("give either ARCHIVE or --from.")
        files = _archives_in(place)
    if sha256 and release_key:
        raise click.UsageError("give either --sha256 or --release-key.")
    if (sha256 or release_key) and not files:
        raise click.UsageError("--sha256 and --release-key need an ARCHIVE.")
    paths = dict(_verified(file, sha256, release_key) for file in files)
    archives = {each.arch: each for each in paths}
    if len(archives) < len(paths) or len({version_numbers(each.build) for each in paths}) > 1:
        raise OperationError("the archives must have the same version, and a different architecture each")
    client = RolloutClient(ApiClient(api))
    refuse_old_versions(member_versions(client.api.status()))
    paths, choice = _with_choice(client, paths, options.pop("added", ()), options.pop("without", ()))
    archives = {each.arch: each for each in paths}
    changes = _changes(client, archives)
    if not changes:
        click.echo("No machine would change.")
        return
    needed = [archives[arch] for arch in sorted({each["arch"] for each in changes.values()})]
    refuse_old_members(client)

    def upload() -> PeerId:
        return [BackupClient(client.api).upload(paths[each], each.blob) for each in needed].pop()

    steps = sorted({f"{each['build']} -> {archives[each['arch']].build} ({each['arch']})" for each in changes.values()})
    proposal = Proposal(
        kind=KIND,
        title=f"Upgrade Kairos to {needed[0].build.rpartition('-')[0] or needed[0].build}",
        machines=list(changes),
        target={"archives": {each.arch: each.to_json() for each in needed}},
        previous={"leave": [each.build for each in needed]},
        details=[*steps, *choice],
        upload=upload,
        canary=True,
    )
    client.start(proposal, Options(**options))


def _archives_in(place: str) -> tuple[str, ...]:
    """Return a directory's newest archive for each architecture. Raises OperationError."""
    path = local_path(place)
    if path is None or not path.is_dir():
        raise OperationError("--from needs a directory. Is the disk mounted? Give the URL of an archive without --from")
    directory = ReleaseDirectory(path)
    directory.verify()
    archives = [str(archive) for arch in ("amd64", "arm64") if (archive := directory.kairos_archive(arch))]
    if not archives:
        raise OperationError(f"{path} has no kairos-VERSION-linux-ARCH.tar.gz. To get one, run: kairos fetch DIRECTORY")
    return tuple(archives)


def _with_choice(
    client: RolloutClient, paths: Mapping[Archive, Path], added: tuple[str, ...], dropped: tuple[str, ...]
) -> tuple[dict[Archive, Path], list[str]]:
    """Return archives that add and drop these plugins, and the lines for the plan. Raises OperationError."""
    by_peer = client.api.get("inventory")
    inventories = by_peer.values()
    masters = [by_peer.get(str(each.peer), {}) for each in client.machines() if each.is_master]
    known = {name for each in paths for name in each.plugins}
    changes = PluginChanges(
        added=named_plugins(added, known, masters, inventories),
        dropped=named_plugins(dropped, known, masters, inventories),
    )
    without = changes.dropped | (agreed_plugins(masters, "omitted_plugins") - changes.added)
    paths, brought = _with_local_plugins(paths, without, inventories)
    for each in paths:
        changes.refuse_downgrade(each, masters)
    offered = {name for each in paths for name in each.plugins}
    scratch = Path(click.get_current_context().with_resource(tempfile.TemporaryDirectory()))
    copies = dict(changes.write(archive, path, scratch) for archive, path in paths.items())
    return copies, [*brought, *changes.describe(offered, masters)]


def _with_local_plugins(
    given: Mapping[Archive, Path], without: Collection[str], inventories: Collection[Mapping[str, Any]]
) -> tuple[dict[Archive, Path], list[str]]:
    """Return archives with this computer's third-party plugins, and the lines for the plan. Raises KairosError.

    If no archive is given, one is built for each architecture of the machines.
    """
    upgradable = [each for each in inventories if each.get("install") == "archive"]
    originals = {archive.arch: path for archive, path in given.items()}
    described = {path: archive for archive, path in given.items()}
    paths = {}
    lines: list[str] = []
    for arch in originals or sorted({each["arch"] for each in upgradable}):
        path, plan = archive_for_upgrade(arch, originals.get(arch), tuple(sorted(without)))
        paths[described.get(path) or read_archive(path, ())] = path
        lines += [line for line in plan if line not in lines]
    return paths, lines


def _verified(source: str, sha256: tuple[str, ...], key: Path | None) -> tuple[Archive, Path]:
    """Verify an archive, and download it first if it is a URL. Raises KairosError."""
    location, name = os.path.split(source)
    release = Release(location, key)
    path = Path(source)
    with disk_errors(f"verify {source} with SHA256SUMS and SHA256SUMS.sig" if key else f"download {source}"):
        if key or (release.is_remote and not sha256):
            sha256 = (release.checksums().get(name, ""),)
            if not sha256[0]:
                raise OperationError(f"cannot verify {source}: SHA256SUMS does not list it. Check its name")
        if release.is_remote:
            if len(sha256) > 1:
                raise click.UsageError("a URL takes only one --sha256. Publish SHA256SUMS beside the archives.")
            with ExitStack() as stack:  # older versions of click do not tell their resources of a failure
                directory = stack.enter_context(download_directory(source))
                path = release.download(name, sha256[0].lower(), directory, on_progress=DownloadPrinter())
                click.get_current_context().with_resource(stack.pop_all())
    return read_archive(path, sha256), path


def _changes(client: RolloutClient, archives: Mapping[str, Archive]) -> dict[Machine, Mapping[str, str]]:
    """Return the machines to upgrade, with their inventories, and print the skipped ones. Raises OperationError."""
    inventories = client.api.get("inventory")
    changes = {}
    for machine in client.machines():
        inventory = inventories.get(str(machine.peer), {})
        if inventory.get("install") != "archive":
            advice = ADVICE.get(inventory.get("install", ""), _NOT_REPORTED)
            click.echo(f"Warning: {machine.name} is left out of the upgrade: its agent {advice}.", err=True)
            continue
        archive = archives.get(inventory["arch"])
        if archive is None and KIND in machine.accepts:
            raise OperationError(
                f"nothing was changed, because {machine.name} has the architecture {inventory['arch']}, and the "
                f"archives are for {', '.join(sorted(archives))}. Name one archive for each architecture"
            )
        if archive and version_numbers(archive.build) < version_numbers(inventory["build"]):
            raise OperationError(
                f"nothing was changed, because {archive.build} is older than {inventory['build']} on {machine.name}. "
                "To take back the last upgrade, run: kairos rollout undo agent"
            )
        if archive and archive.build != inventory["build"]:
            changes[machine] = inventory
    return changes
