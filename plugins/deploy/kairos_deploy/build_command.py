"""`kairos build-archive`: the command line of the builder."""

from __future__ import annotations

from pathlib import Path

import click

from kairos_app.install.added_plugins import find_plugins
from kairos_core import KairosError
from kairos_deploy.archives import keep_if_fetched
from kairos_deploy.builder import archive
from kairos_deploy.builder.wheels import MACHINES
from kairos_deploy.processes import DeployError
from kairos_deploy.shipping.plugins import add_plugins

without_option = click.option(
    "--without-plugin",
    "without",
    multiple=True,
    metavar="NAME",
    help="Keep a plugin off the machines; may be repeated.",
)


@click.command("build-archive")
@click.argument("arch", type=click.Choice(["amd64", "arm64"]))
@without_option
@click.option("--official", is_flag=True, help="Leave out all third-party plugins.")
def build_archive(arch: str, without: tuple[str, ...] = (), official: bool = False) -> None:
    """Build the nodes' archive, and print its path.

    The archive has this installation's Kairos and plugins, with Python and a C library for Linux. It is cached.
    `kairos deploy` and `kairos upgrade agent` build it themselves.
    """
    if official:
        click.echo(_official_archive(arch))
        return
    left_out = find_plugins(without)
    shipment = add_plugins(_official_archive(arch), arch, dropped=left_out)
    for line in shipment.plan:
        click.echo(line, err=True)
    shipment.warn()
    click.echo(shipment.path)


def for_upgrade(machine: str, given: Path | None, without: tuple[str, ...]) -> tuple[Path, list[str]]:
    """Return the archive for kairos upgrade agent.

    The second result has the lines for its plan.
    """
    arch = next((arch for arch, name in MACHINES.items() if name == machine), None)
    if arch is None:
        raise DeployError(f"there is no archive for the architecture {machine!r}, only for amd64 and arm64.")
    if given is None:
        click.echo(f"Preparing Kairos for {arch}.")
    else:
        keep_if_fetched(given, arch)
    shipment = add_plugins(given or _official_archive(arch), arch, skipped=without)
    if shipment.problems and given is None:  # bringing a plugin may be the whole purpose of this upgrade
        advice = "Nothing was changed. Repair the plugin, or uninstall it here; the machines then keep their version."
        raise DeployError("\n".join([*shipment.problems, advice]))
    shipment.warn()
    return shipment.path, shipment.plan


def _official_archive(arch: str) -> Path:
    try:
        return archive.build_archive(arch)
    except OSError as error:
        raise DeployError(f"cannot build Kairos for {arch}: {error}. It needs 300 MB in the cache.") from None
    except KairosError as error:
        raise DeployError(
            f"cannot build Kairos for {arch}: {error} Without internet, run `kairos fetch DIRECTORY --arch {arch}` "
            "on a connected computer, and give that directory to --from of `kairos deploy` or `kairos upgrade agent`."
        ) from None
