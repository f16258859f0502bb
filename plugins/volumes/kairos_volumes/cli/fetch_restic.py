"""`kairos volume fetch-restic`: downloads restic for machines without internet. `kairos deploy` runs it too."""

from __future__ import annotations

import threading
from pathlib import Path

import click

from kairos_app.cli.options import json_option
from kairos_app.cli.output import print_json
from kairos_sdk.errors import OperationError
from kairos_volumes.restic import release


@click.command("fetch-restic", hidden=True)
@click.argument("directory", type=click.Path(path_type=Path, file_okay=False), default=Path())
@click.option(
    "--arch", type=click.Choice(list(release.SHA256)), default=release.this_arch, help="[default: this machine's CPU]"
)
@click.option("--check", is_flag=True, help="Only check that this machine can reach the file.")
@json_option
def fetch_restic(directory: Path, arch: str, check: bool, as_json: bool) -> None:
    """Download restic for a machine without internet.

    Verifies the file, saves it in DIRECTORY (default: the current one), and prints its path. Copy it to
    /var/lib/kairos/volumes/restic on one member; the others get it from there. KAIROS_RESTIC_URL names a mirror.
    """
    files = []
    try:
        if check:
            release.check_download(arch)
        else:
            files.append(str(release.download(arch, directory, threading.Event())))
    except OperationError as error:
        raise OperationError(
            f"cannot get restic: {error}. Check the network, or set {release.VARIABLE} to a mirror"
        ) from None
    if as_json:
        print_json({"version": release.VERSION, "files": files})
    elif files:
        click.echo(files[0])
