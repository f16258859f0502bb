"""`./run test acceptance`: selects or downloads a release, and runs the tests that work with every engine on it."""

from __future__ import annotations

import os
import sys
from itertools import pairwise, takewhile
from pathlib import Path

import click

from kairos_core.version import version_numbers
from kairos_testing.kubernetes import selection
from kairos_testing.kubernetes.images import image_names
from kairos_testing.kubernetes.k0s_release import download_k0s
from kairos_testing.kubernetes.k3s_release import download_k3s
from kairos_testing.lab import LabError

ROOT = Path(__file__).parents[1]
KUBE_VIP = "KAIROS_TEST_KUBE_VIP"
DOWNLOADS = {"k3s": download_k3s, "k0s": download_k0s}


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--engine", required=True, type=click.Choice(["k3s", "k0s", "kubeadm"]))
@click.option(
    "--kube-vip",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path),
    help="The image of kube-vip, from `docker save`. The test of the elastic IP needs it.",
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="[DIRECTORY [OLDER [OLDEST]]] [PYTEST OPTIONS]")
def main(engine: str, kube_vip: Path | None, arguments: tuple[str, ...]) -> None:
    """Test Kairos on a real engine, with one cluster at a time.

    DIRECTORY has a release of k3s or k0s with its air-gap images, as `kairos k3s download` writes it. OLDER has the
    release from which the tests upgrade. With OLDEST, two tests go through all three. Without a directory, the stable
    release and the minor version before it are downloaded. The summary lists each test that was not run, and why.
    """
    directories = [Path(each).resolve() for each in takewhile(lambda word: not word.startswith("-"), arguments)]
    options = arguments[len(directories) :]
    try:
        if kube_vip:
            click.echo(f"kube-vip: {', '.join(image_names(kube_vip))}")
            os.environ[KUBE_VIP] = str(kube_vip)
        select(engine, directories)
    except LabError as error:
        raise click.ClickException(str(error)) from None
    os.chdir(ROOT)
    pytest = [sys.executable, "-m", "pytest", "tests/system", "--thorough", "-m", "acceptance", "--verbose"]
    times = f"--times=build/test-times-{engine}.csv"
    os.execv(sys.executable, [sys.executable, "scripts/reaper.py", *pytest, times, *options])


def select(engine: str, directories: list[Path]) -> None:
    """Set the variables that the tests read, and check the releases before any test starts. Raises LabError."""
    if len(directories) > len(selection.RELEASES):
        raise click.UsageError("give at most three directories: a release, and two older ones")
    if directories and engine not in DOWNLOADS:
        raise click.UsageError(f"--engine {engine} takes no directory, because the test kit builds its images")
    if not directories and engine in DOWNLOADS:
        click.echo(f"Downloading the stable release of {engine}, and the minor version before it")
        directories = DOWNLOADS[engine]()
    os.environ[selection.ENGINE] = engine
    for name in selection.RELEASES[1:]:
        os.environ.pop(name, None)
    os.environ.update(zip(selection.RELEASES, map(str, directories), strict=False))
    found = (selection.selected_distribution(), selection.older_distribution(), selection.oldest_distribution())
    versions = [each.version for each in found if each]
    for newer, older in pairwise(versions):
        if version_numbers(older) >= version_numbers(newer):
            raise click.UsageError(f"a later directory has {older}, which is not older than {newer}")
    upgrade = f", and the upgrade from {' and '.join(versions[1:])}" if versions[1:] else ""
    click.echo(f"Testing {engine} {versions[0]}{upgrade}")


if __name__ == "__main__":
    main(prog_name="./run test acceptance")
