"""`kairos self`: tests this installation, and switches between the installed versions of Kairos."""

from __future__ import annotations

import errno
import importlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from kairos_app.cli.group import CommandGroup
from kairos_app.install import activation
from kairos_app.install.versions import Versions, home_of, running_tree
from kairos_core.errors import ControlError, ServiceError
from kairos_core.system import is_root

_DIRECTORY = click.Path(path_type=Path, file_okay=False, resolve_path=True)

_prefix_option = click.option(
    "--prefix", type=_DIRECTORY, help="Where the command is linked.  [default: /usr/local; without root: ~/.local]"
)


@click.group("self", cls=CommandGroup)
def self_group() -> None:
    """Test this installation, or switch versions."""


@self_group.command("test")
def run_self_test() -> None:
    """Check that this installation works: import every plugin, and open a TLS stream on loopback."""
    from kairos_app.cli.upgrade_checks.refusal import self_test_refusal
    from kairos_app.install.plugin_choice import prepare_running_tree
    from kairos_app.install.self_test import self_test

    _refuse_old_cluster()
    prepare_running_tree()
    importlib.invalidate_caches()
    for line in self_test():
        click.echo(line)
    if refusal := self_test_refusal():
        raise ControlError(refusal)


def _refuse_old_cluster() -> None:
    """Raise ControlError if this archive is about to replace the agent of a cluster that is too old for it.

    The command that upgrades the cluster may be of an earlier release, which does not know this one's minimum.
    """
    from kairos_app.api.client import ApiClient
    from kairos_app.api.minimum_version import member_versions, refuse_old_versions
    from kairos_app.cli.bridges.local_agent import AGENT_SOCKET

    tree = running_tree()
    if tree is None or tree.resolve() == (home_of(tree) / "current").resolve():
        return
    try:
        status = ApiClient(f"unix://{AGENT_SOCKET}", {}).status()
    except ControlError:  # a new machine has no agent
        return
    if status["me"]["kind"] == "node":
        refuse_old_versions(member_versions(status))


@self_group.command()
@click.option("--directory", type=_DIRECTORY, help="Where versions are kept.  [default: this one's, or /opt/kairos]")
@_prefix_option
@click.option("--test/--no-test", default=True, show_default=True, help="Switch only if the self-test passes.")
@click.option("--restart/--no-restart", default=True, show_default=True, help="Restart a running agent or relay.")
def activate(directory: Path | None, prefix: Path | None, test: bool, restart: bool) -> None:
    """Make this archive the machine's current version of Kairos.

    To roll back, run: /opt/kairos/previous/bin/kairos self activate
    """
    with _versions(directory, prefix) as (versions, tree):
        for line in activation.activate(versions, tree, test=test, restart=restart):
            click.echo(line)


@self_group.command()
@_prefix_option
@click.pass_context
def deactivate(context: click.Context, prefix: Path | None) -> None:
    """Remove the services and links that use this version. Kubernetes, the state and the configuration stay."""
    from kairos_app.cli.agent.uninstall import uninstall
    from kairos_app.install.activation import services

    with _versions(None, prefix) as (versions, tree), versions.locked():
        if versions.target("current") != tree:
            click.echo(f"the installation in {tree} is not the current version; nothing to remove")
            return
        for service in reversed(services()):
            if service.runs(versions.program):
                context.invoke(uninstall, relay=service.program != "agent", yes=True, removes_command=True)
        versions.unlink()
        versions.prune()
        click.echo(f"removed the symbolic links to {tree}")


@contextmanager
def _versions(directory: Path | None, prefix: Path | None) -> Iterator[tuple[Versions, Path]]:
    """Yield the installed Kairos versions and the running version's directory. Turns OSError into ServiceError."""
    tree = running_tree()
    if tree is None:
        raise ServiceError(
            "this Kairos was installed with pip or uv, not from an archive. Use pip or uv to upgrade or remove it."
        )
    os.umask(0o022)  # every user may run Kairos
    prefix = prefix or (Path("/usr/local") if is_root() else Path.home() / ".local")
    home = directory or home_of(tree)
    try:
        yield Versions(home, prefix), tree
    except OSError as error:
        advice = "Check the free space, and run as root."
        if error.errno == errno.EROFS:
            advice = "Name writable places with --prefix and --directory, such as: --prefix /opt"
        place = error.filename2 or error.filename or home
        raise ServiceError(f"cannot change {place}: {error.strerror or 'copying failed'}. {advice}") from error
