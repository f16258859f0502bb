"""`kairos fetch`: gathers all that a cluster needs in one directory, for a site without internet."""

from __future__ import annotations

import asyncio
import hashlib
import platform
import shlex
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from kairos_app.cli.downloads import announce_download
from kairos_app.cli.examples import examples
from kairos_app.cli.options import cluster_option
from kairos_app.install.added_plugins import find_plugins
from kairos_core import ConfigError, Upgrader, load_engine
from kairos_core.version import is_older
from kairos_deploy.archives import checked_release, release_options
from kairos_deploy.build_command import without_option
from kairos_deploy.config_file import ConfigFile, default_path
from kairos_deploy.container_images import MissingImageError, full_name, installed_programs
from kairos_deploy.facts import ARCHITECTURES
from kairos_deploy.fetched_directory import DirectoryWriter
from kairos_deploy.fetched_images import ImageFetcher, without_deleted_images
from kairos_deploy.kairos_supply import KairosSupply
from kairos_deploy.processes import DeployError, own_command
from kairos_deploy.restic_supply import fetch_restic
from kairos_sdk.engine.cluster_versions import remembered_version
from kairos_sdk.engine.release_choice import ReleaseChooser
from kairos_sdk.engine.release_directory import Summary
from kairos_sdk.engine.release_source import ReleaseSource, forms_of
from kairos_sdk.host.checksums import parse_checksums
from kairos_sdk.host.kept_downloads import download_directory
from kairos_sdk.host.releases import Release
from kairos_sdk.text import format_size

_EXAMPLES = examples(
    {
        "kairos fetch /media/stick --arch arm64": "Gather the files for Raspberry Pis.",
        "kairos fetch /media/stick --image nginx:1.29": "Add a container image.",
        "kairos fetch /media/stick --k3s-version v1.36.3": "Gather the files for an upgrade.",
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The options of `kairos fetch`. `config` is the cluster's file, if there is one yet."""

    config: ConfigFile | None
    architectures: tuple[str, ...]
    images: tuple[str, ...]
    engine: str | None
    version: str | None
    url: str | None
    channel_url: str | None
    release: Release | None
    without: tuple[str, ...]

    @property
    def needed_images(self) -> set[str]:
        """The full names of the images that the cluster's file needs, such as that of kube-vip."""
        sections = self.config.summary.settings.values() if self.config else ()
        return {full_name(image) for section in sections for image in getattr(section, "container_images", ())}

    def setting(self, key: str) -> str:
        """Return a key of the `install` section in the cluster's file, or ""."""
        return self.config.install_setting(key) if self.config else ""


@click.command(epilog=_EXAMPLES)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--arch",
    "architectures",
    multiple=True,
    type=click.Choice(list(ARCHITECTURES)),
    metavar="amd64|arm64",
    help="The CPU of the machines; may be repeated.  [default: those in DIRECTORY, or else this computer's]",
)
@click.option("--image", "images", multiple=True, metavar="NAME:TAG", help="Add a container image; may be repeated.")
@cluster_option
@click.option(
    "--config",
    "-c",
    "path",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="The cluster's configuration file.  [default: ~/.config/kairos/kairos.yaml, if it exists]",
)
@click.option("--engine", envvar="KAIROS_ENGINE", help="Kubernetes engine.  [default: the file's, or else k3s]")
@click.option(
    "--k3s-version",
    "--kubernetes-version",
    "version",
    metavar="VERSION",
    help="A version, minor version or channel.  [default: the cluster's, or else stable; DIRECTORY's if that is newer]",
)
@click.option(
    "--k3s-url", "--kubernetes-url", "url", envvar="KAIROS_K3S_URL", metavar="URL", help="A mirror of the releases."
)
@click.option(
    "--k3s-channel-url", "channel_url", envvar="KAIROS_K3S_CHANNEL_URL", metavar="URL", help="A mirror of the channels."
)
@release_options
@without_option
def fetch(directory: Path, path: Path | None, **given: Any) -> None:
    """Gather all files for a site without internet.

    DIRECTORY gets Kairos with this computer's plugins, Kubernetes with its container images, restic, and the image of
    kube-vip if the cluster's file uses it. At the site, give it to deploy, upgrade or restore with --from.

    Running the command again continues an interrupted run, repairs the directory, and adds to it. To leave out an
    image, delete its files first. Images are downloaded with skopeo, Podman or Docker.
    """
    release = checked_release(given.pop("release"), given.pop("release_key"))
    request = Request(config=ConfigFile.read(path or default_path()), release=release, **given)
    try:
        _fetch(DirectoryWriter(directory), request)
    except KeyboardInterrupt:
        raise DeployError("interrupted. Run the same command again to continue.") from None


def _fetch(writer: DirectoryWriter, request: Request) -> None:
    named = sorted(set(map(full_name, request.images)))
    earlier = writer.summary()
    upgrader = _upgrader_for(request, earlier)
    if earlier:
        earlier = without_deleted_images(writer, earlier, {*named, *request.needed_images})
    settings = request.config.install if request.config else None
    releases = ReleaseChooser(upgrader, settings, mirror=request.url, channel_url=request.channel_url)
    summary = _plan(request, upgrader, releases, earlier, is_repair=writer.is_damaged())
    was_complete = writer.is_complete
    with download_directory(f"fetch {summary.engine} {summary.version}") as scratch:
        images = ImageFetcher(writer, earlier, summary.architectures, scratch)
        kairos = KairosSupply(request.release, summary.without_plugins, scratch)
        for arch in summary.architectures:
            if request.version or not _has_kubernetes(writer, upgrader, summary.version, arch):
                source = ReleaseSource(releases.place, scratch, on_download=announce_download, option="--k3s-url")
                _fetch_kubernetes(writer, source, upgrader, summary.version, arch)
            asyncio.run(kairos.prepare(arch))
            archive = kairos.archive_for(arch)
            writer.add(f"kairos-{archive.build.rpartition('-')[0] or archive.build}-linux-{arch}.tar.gz", archive.path)
            if restic := asyncio.run(fetch_restic(request.config, arch, scratch, writer.restic(arch))):
                writer.add(restic.name, restic)
        for image in sorted(set(summary.images) - set(named)):
            if image in request.needed_images:
                images.add(image)
            else:
                images.repair(image)
        try:
            for image in named:
                images.renew(image)
        except MissingImageError:
            if was_complete:  # a mistyped name must not make the directory unusable
                writer.finish(replace(summary, images=tuple(filter(images.has, summary.images))))
            raise
        size = format_size(writer.finish(summary))
    cpus = " and ".join(summary.architectures)
    click.echo(f"{writer.path} has Kairos and {summary.engine} {summary.version} for {cpus} machines ({size}).")
    if not request.architectures and earlier is None:
        click.echo("If the machines have another CPU, run this command again with --arch.")
    click.echo(f"At the site: {own_command(f'deploy --from {shlex.quote(str(writer.path))} USER@HOST...')}")


def _upgrader_for(request: Request, earlier: Summary | None) -> Upgrader:
    config = request.config
    if config and request.engine not in (None, config.summary.engine):
        raise ConfigError(
            f"--engine is {request.engine}, but {config.path} has {config.summary.engine}. Omit the option."
        )
    engine = config.summary.engine if config else request.engine or (earlier.engine if earlier else "k3s")
    upgrader = load_engine(engine).upgrader()
    if upgrader is None:
        raise DeployError(f"the engine {engine} does not name the files of its releases, so they cannot be fetched.")
    return upgrader


def _plan(
    request: Request, upgrader: Upgrader, releases: ReleaseChooser, earlier: Summary | None, *, is_repair: bool = False
) -> Summary:
    """Return what the directory must have: what is asked for now, with the CPUs, images and plugins that it had."""
    architectures = {
        *(ARCHITECTURES[each] for each in request.architectures),
        *(earlier.architectures if earlier else ()),
    }
    architectures = architectures or {ARCHITECTURES.get(platform.machine().lower(), "")}
    if not architectures <= set(ARCHITECTURES.values()):
        raise click.UsageError("give the CPU of the machines: --arch amd64 or --arch arm64.")
    images = sorted({*request.needed_images, *map(full_name, (*request.images, *(earlier.images if earlier else ())))})
    if request.images and not installed_programs():
        raise DeployError("--image needs skopeo, Podman or Docker on this computer. Install one of them.")
    of_engine = earlier if earlier and earlier.engine == upgrader.engine else None
    if upgrader.engine != "k3s" and not (request.version or of_engine):
        raise click.UsageError(f"give the version of {upgrader.engine} with --kubernetes-version.")
    keeps_version = of_engine is not None and (is_repair or _adds_to(of_engine, request))
    version = _version_for(request, releases, of_engine, follows_channel=upgrader.engine == "k3s" and not keeps_version)
    if not any(file.is_images for file in upgrader.release_files(version, min(architectures))):
        if request.images:
            raise DeployError(f"the engine {upgrader.engine} imports no images. At the site, use: kairos image push")
        click.echo(f"Warning: {upgrader.engine} publishes no archive of its images. Import them yourself.", err=True)
        images = []
    return Summary(
        engine=upgrader.engine,
        version=version,
        architectures=tuple(sorted(architectures)),
        images=tuple(images),
        cluster=_cluster_of(request.config),
        without_plugins=tuple(sorted(find_plugins(request.without).union(earlier.without_plugins if earlier else ()))),
    )


def _adds_to(earlier: Summary, request: Request) -> bool:
    """Return True if the options name a CPU or an image that the directory lacks."""
    has_new_cpu = any(ARCHITECTURES[each] not in earlier.architectures for each in request.architectures)
    return has_new_cpu or any(full_name(each) not in earlier.images for each in request.images)


def _version_for(request: Request, releases: ReleaseChooser, earlier: Summary | None, *, follows_channel: bool) -> str:
    """Return the directory's version. Unasked, it goes back only for the pin of another cluster, or of a new one."""
    config = request.config
    present = remembered_version(config.summary.network, config.summary.network_id) if config else ""
    pinned = request.setting("version")
    fetched = earlier.version if earlier else ""
    if config and earlier and is_older(present or pinned, fetched) and not request.version:
        is_new = not (present or config.is_deployed)
        if earlier.cluster is None and is_new:
            click.echo(f"Keeping {fetched}. For a new cluster with {pinned}, add: --k3s-version {pinned}", err=True)
        elif earlier.cluster != _cluster_of(config) and (is_new or earlier.cluster):
            click.echo(f"Changing from {fetched} to the version of the cluster in {config.path}.", err=True)
            fetched = ""
    of_channel = releases.choose(None).version if follows_channel and not (request.version or pinned) else ""
    choice = releases.choose(request.version, known=(fetched, present, of_channel))
    if choice.origin and is_older(choice.version, present):
        warning = f"{choice.origin} has {choice.version}, which is older than the cluster's {present}"
        click.echo(f"Warning: {warning}.", err=True)
    return choice.version


def _cluster_of(config: ConfigFile | None) -> str:
    """Return the value for `Summary.cluster`."""
    if config is None:
        return ""
    return hashlib.sha256(f"{config.summary.network} {config.install.version}".encode()).hexdigest()[:16]


def _has_kubernetes(writer: DirectoryWriter, upgrader: Upgrader, version: str, arch: str) -> bool:
    """Return True if a release needs no repair. Its server may be gone, or known only to the first run."""
    return all(
        writer.is_intact(file.checksums) and any(writer.is_intact(each.path) for each in forms_of(file))
        for file in upgrader.release_files(version, arch)
    )


def _fetch_kubernetes(
    writer: DirectoryWriter, source: ReleaseSource, upgrader: Upgrader, version: str, arch: str
) -> None:
    """Add the files of a release with their own checksum files, so that the directory also works as a mirror."""
    for wanted in upgrader.release_files(version, arch):
        file = source.offered(wanted, arch)
        checksums = source.checksums(file, arch)
        published = parse_checksums(checksums)
        digest = published.get(file.path.rpartition("/")[2]) or published.get("")
        if digest is None or writer.listed.get(file.path) != digest or not writer.is_intact(file.path):
            writer.add(file.path, source.get(file, arch).path)
        if checksums:
            writer.add(file.checksums, checksums)
