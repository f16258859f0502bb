"""`kairos deploy`: the command line."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from kairos_app.cli.examples import examples
from kairos_app.cli.progress import WholeSeconds, yes_option
from kairos_core import ConfigError
from kairos_deploy.adoption import Adoption
from kairos_deploy.archives import checked_release, release_options
from kairos_deploy.build_command import without_option
from kairos_deploy.config_file import default_path
from kairos_deploy.deployment import Deployment, Options
from kairos_deploy.facts import ARCHITECTURES
from kairos_deploy.hand_back import HandBack
from kairos_deploy.machine import Machine
from kairos_deploy.new_config import AUTO, Choices, measuring_cluster_options
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import Connection, checked_destination, control_socket_in
from kairos_sdk.engine.release_directory import local_path
from kairos_sdk.engine.release_source import ReleaseSource
from kairos_sdk.host.releases import Release
from kairos_sdk.system.event_loop import on_signals

_Procedure = type[Deployment | Adoption | HandBack]

_WITH_HAND_BACK = ("--cluster", "--config", "--dry-run", "--yes")
_WITH_ADOPT = (
    *_WITH_HAND_BACK,
    *("--dns", "--from", "--k3s-url", "--name", "--open-firewall", "--release", "--release-key", "--timeout"),
    "--without-plugin",
)


def _checked_hosts(_context: click.Context, _parameter: click.Parameter, hosts: tuple[str, ...]) -> list[str]:
    try:
        return [checked_destination(host) for host in dict.fromkeys(hosts)]
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def _opened(place: str | None, option: str) -> ReleaseSource | None:
    """Return the directory that an option names, after verifying it. Raises KairosError."""
    if place is None:
        return None
    path = local_path(place)
    if path is None:
        raise click.UsageError("--from needs a directory. For servers, use --release and --k3s-url.")
    click.echo(f"Checking {path}.")
    return ReleaseSource(place, path, option=option)


def _release_for(source: ReleaseSource | None, location: str | None, key: Path | None) -> Release | None:
    """Return where Kairos comes from. --release wins over --from, which wins over $KAIROS_RELEASE."""
    directory = source.directory if source else None
    is_named = click.get_current_context().get_parameter_source("release") is ParameterSource.COMMANDLINE
    if directory and not is_named and any(map(directory.kairos_archive, ARCHITECTURES.values())):
        location = str(directory.path)
    return checked_release(location, key)


def _procedure(*, adopt: bool, hand_back: bool) -> _Procedure:
    """Return what the command does. Raises UsageError for an option that would have no effect on that."""
    context = click.get_current_context()
    given = {
        each.opts[0]
        for each in context.command.params
        if isinstance(each, click.Option)
        and context.get_parameter_source(each.name or "") is ParameterSource.COMMANDLINE
    }
    if not (adopt or hand_back):
        if "--dry-run" in given:
            raise click.UsageError("--dry-run needs --adopt or --hand-back.")
        return Deployment
    option, allowed = ("--adopt", _WITH_ADOPT) if adopt else ("--hand-back", _WITH_HAND_BACK)
    if unused := sorted(given - {option, *allowed}):
        raise click.UsageError(f"{unused[0]} cannot be used with {option}.")
    return Adoption if adopt else HandBack


_EXAMPLES = examples(
    {
        "kairos deploy pi@10.0.0.11 pi@10.0.0.12 pi@10.0.0.13": "Create a cluster on three machines.",
        "kairos deploy --masters auto node-1 node-2 node-3": "In a script: take three masters if the machines fit.",
        "kairos deploy pi@10.0.0.14": "Add a machine to it later.",
        "kairos deploy --from /media/stick pi@10.0.0.11": "Without internet: use the files of kairos fetch.",
        "kairos deploy --adopt --dry-run node-1 node-2": "Check whether Kairos can take over a running k3s.",
    }
)


@click.command(epilog=_EXAMPLES)
@click.argument("hosts", nargs=-1, required=True, metavar="[USER@]HOST...", callback=_checked_hosts)
@measuring_cluster_options
@click.option(
    "--from", "place", metavar="DIRECTORY", help="Take Kairos, k3s, images and restic from here; see `kairos fetch`."
)
@release_options
@without_option
@click.option("--bring-k3s", is_flag=True, help="Copy k3s and its images even to machines that can download them.")
@click.option("--update", is_flag=True, help="Also replace the file and Kairos on installed machines, one at a time.")
@click.option("--adopt", is_flag=True, help="Experimental: take over the k3s cluster that runs on these machines.")
@click.option("--hand-back", is_flag=True, help="Remove Kairos from these machines, and leave a plain k3s cluster.")
@click.option("--dry-run", is_flag=True, help="With --adopt or --hand-back: only check, and print the plan.")
@yes_option(
    "Let a blank machine replace its offline namesake, let --update install older versions and replace a changed "
    "file, and do not ask for the number of masters, or before --adopt and --hand-back."
)
@click.option("--open-firewall", is_flag=True, help="Let the cluster through the machines' firewalls, without asking.")
@click.option(
    "--enable-cgroup", is_flag=True, help="Turn on the memory cgroup of Raspberry Pis and reboot them, without asking."
)
@click.option(
    "--bridge",
    type=click.Choice(["service", "background", "none"]),
    help="Keep the bridge running as a service or until you log out, or stop it now.  [default: start it on demand]",
)
@click.option(
    "--timeout",
    type=WholeSeconds(1),
    default="15m",
    show_default=True,
    metavar="DURATION",
    help="How long to wait for Kubernetes, or for a reboot.",
)
def deploy(hosts: list[str], path: Path | None, **given: Any) -> None:
    """Set up or extend a cluster on machines over SSH.

    Checks all machines first, and changes nothing if one is unfit. Then creates the configuration file if there is
    none, installs Kairos, waits for Kubernetes, and sets up kubectl on this machine. Running the command again
    continues an interrupted run, and otherwise changes nothing.
    """
    procedure = _procedure(adopt=given.pop("adopt", False), hand_back=given.pop("hand_back", False))
    if path is None and not default_path().exists() and Path("kairos.yaml").exists():
        raise ConfigError(
            f"this directory has a kairos.yaml. To use it, add --config kairos.yaml; for a new cluster, add --config "
            f"{default_path()}"
        )
    given["source"] = _opened(given.pop("place", None), "--from")
    if given["k3s_url"] and "://" not in given["k3s_url"]:  # the machines cannot use it, so the file must not name it
        given["source"] = given["source"] or _opened(given["k3s_url"], "--k3s-url")
        given["k3s_url"] = None
    release = _release_for(given["source"], given.pop("release"), given.pop("release_key"))
    names = ("bring_k3s", "update", "bridge", "timeout", "yes", "open_firewall", "enable_cgroup")
    own = {name: given.pop(name) for name in names}
    own["dry_run"] = given.pop("dry_run", False)
    if given["masters"] == AUTO:
        given["masters"] = None
        own["has_automatic_masters"] = True
    options = Options(path=path or default_path(), choices=Choices(**given), release=release, **own)
    try:
        asyncio.run(_run(hosts, options, procedure))
    except KeyboardInterrupt, asyncio.CancelledError:
        raise DeployError("interrupted. Run the same command again to continue.") from None


async def _run(hosts: Sequence[str], options: Options, procedure: _Procedure = Deployment) -> None:
    task = asyncio.current_task()
    assert task is not None
    on_signals(task.cancel, "SIGTERM")
    async with AsyncExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kairos-deploy-")))
        width = max(map(len, hosts))
        connections = (Connection(host, control_socket_in(scratch, str(number))) for number, host in enumerate(hosts))
        machines = [Machine(connection, width) for connection in connections]
        for machine in machines:
            stack.push_async_callback(machine.ssh.close)
        await procedure(machines, options, scratch).run()
