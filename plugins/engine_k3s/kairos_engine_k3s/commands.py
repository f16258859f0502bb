"""`kairos k3s`: looks up and downloads k3s releases, for machines that have no internet access."""

from __future__ import annotations

import platform
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click

from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import json_option
from kairos_app.cli.output import print_json, printable
from kairos_core import EngineError, Upgrader, load_engine
from kairos_engine_k3s import release
from kairos_engine_k3s.adoption.commands import adoption
from kairos_engine_k3s.download import Downloader
from kairos_sdk.engine.release_choice import ReleaseChooser
from kairos_sdk.engine.release_directory import ReleaseDirectory, local_path
from kairos_sdk.engine.release_names import channel_name
from kairos_sdk.errors import OperationError
from kairos_sdk.host.download import Timeouts
from kairos_sdk.host.files import file_digest
from kairos_sdk.host.partial_download import InvalidReleaseError

_QUICK = Timeouts(silence=8.0, pauses=())
"""The limits of --check: a machine without internet access should fail within seconds."""


def _checked_by(check: Callable[[str], str]) -> Callable[[click.Context, click.Parameter, str], str]:
    def callback(_context: click.Context, _parameter: click.Parameter, value: str) -> str:
        try:
            return check(value)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return callback


_mirror = _checked_by(release.checked_mirror_url)
_version_or_channel = _checked_by(lambda wish: channel_name(wish) or release.checked_version(wish))


def _upgrader() -> Upgrader:
    upgrader = load_engine("k3s").upgrader()
    assert upgrader is not None
    return upgrader


@click.group(cls=CommandGroup)
def k3s() -> None:
    """Look up and download k3s releases."""


k3s.add_command(adoption)


@k3s.command()
@click.argument("channel", default=release.STABLE, callback=_checked_by(release.checked_channel))
@click.option("--channel-url", default="", envvar="KAIROS_K3S_CHANNEL_URL", callback=_mirror, help="A channel mirror.")
@json_option
def resolve(channel: str, channel_url: str, as_json: bool) -> None:
    """Print the current version of a release CHANNEL (default: stable)."""
    version = _upgrader().channel_release(channel, channel_url)
    if as_json:
        print_json({"channel": channel, "version": version})
    else:
        click.echo(version)


@k3s.command()
@click.argument("version", callback=_version_or_channel)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), default=Path())
@click.option("--arch", default=platform.machine, help="amd64, arm64 or armv7l.  [default: this machine's]")
@click.option("--url", default="", envvar="KAIROS_K3S_URL", callback=_mirror, help="A mirror of k3s' releases.")
@click.option("--check", is_flag=True, help="Only check that this machine can reach the release.")
@json_option
def download(version: str, directory: Path, *, arch: str, url: str, check: bool, as_json: bool) -> None:  # noqa: PLR0913
    """Download and verify k3s and its container images, and print their paths.

    VERSION may be a minor version, such as v1.36, or a channel. DIRECTORY (default: the current one) then works as
    k3s.install.source. An interrupted download resumes. A DIRECTORY that is named after the version, and has the
    files, needs no server.
    """
    version = ReleaseChooser(_upgrader(), mirror=url).choose(version).version
    assets = release.assets_of(arch.lower())
    downloader = Downloader(threading.Event(), _QUICK if check else None)
    kept = "" if check else _kept_checksums(directory, version, assets)
    advice = f"Is there a {version} for {arch}? Check the version and the mirror."
    sums_url = _url_of(assets.sums, url, version, assets)
    text = _refreshed(kept, sums_url, assets) if kept else downloader.text(sums_url, advice)
    sums = release.parse_sums(text)
    if assets.program not in sums:
        raise EngineError(f"{sums_url} has no checksum of {assets.program}, so it cannot be verified. {advice}")
    files: list[str] = []

    def report(file: Path) -> None:
        files.append(str(file))
        click.echo(file, err=as_json)

    def fetch(name: str) -> None:
        file = directory / name
        draft = directory / f".{name}.part"
        if not file.is_file() or file_digest(file) != sums[name]:
            downloader.file(_url_of(name, url, version, assets), draft, sums[name], advice)
            draft.replace(file)
        report(file)

    try:
        if not check:
            fetch(assets.program)
            (directory / assets.sums).write_bytes(text.encode())
            report(directory / assets.sums)
            _fetch_images(fetch, [name for name in assets.images if name in sums])
    except OSError as error:
        raise EngineError(f"cannot write to {directory}: {error.strerror}. Choose another directory.") from None
    if as_json:
        print_json({"version": version, "files": files})


def _url_of(name: str, mirror: str, version: str, assets: release.Assets) -> str:
    """Return the URL of a release's file. The directory of a file URL may have any layout."""
    directory = local_path(mirror) if mirror else None
    if directory:
        with suppress(OSError, OperationError):  # the download reports it
            if found := ReleaseDirectory(directory).find(f"{version}/{name}", assets.architecture):
                return found.as_uri()
    return release.asset_url(mirror or release.RELEASES, version, name)


def _kept_checksums(directory: Path, version: str, assets: release.Assets) -> str:
    """Return the checksums of an earlier download, if the directory's name shows that they are of this version."""
    with suppress(OSError):
        if directory.resolve().name == version and (directory / assets.program).is_file():
            return (directory / assets.sums).read_text(errors="replace")
    return ""


def _refreshed(kept: str, url: str, assets: release.Assets) -> str:
    """Return the server's checksums, or else the kept ones. Without internet, a login page may answer instead."""
    with suppress(EngineError):
        text = Downloader(threading.Event(), _QUICK).text(url, "")
        if assets.program in release.parse_sums(text):
            return text
    return kept


def _fetch_images(fetch: Callable[[str], None], names: list[str]) -> None:
    """Download the first available archive of k3s images, or warn if there is none. Raises InvalidReleaseError."""
    reason = "The checksum file lists none."
    try:
        if names:
            fetch(names[0])
            return
    except InvalidReleaseError:
        raise
    except EngineError as error:
        reason = printable(error)
    click.echo(f"Warning: no container images were downloaded, so the machines need a registry. {reason}", err=True)
