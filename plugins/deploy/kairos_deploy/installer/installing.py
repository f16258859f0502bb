"""An installer's steps on a machine: the first checks of `kairos deploy`, the files, and then `kairos install`.

It runs as root, from a temporary copy of the installer's Kairos.
"""

import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from kairos_app.cli.output import printable_lines
from kairos_app.install.activation import activate, services
from kairos_app.install.agent_config import has_run
from kairos_app.install.definition import AgentService
from kairos_app.install.machine_steps import run_here
from kairos_app.install.versions import DEFAULT_HOME, Versions
from kairos_core import KairosError
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.facts import CONFIG, Facts, find_problems
from kairos_deploy.installer.config_files import allow_start, forbid_start, write_config
from kairos_deploy.installer.contents import START_DAYS, Cluster, read_cluster
from kairos_deploy.processes import DeployError
from kairos_deploy.ssh import remote_functions
from kairos_sdk.host.trees import delete_tree

_NEW_INSTALLER = "If the cluster does not exist yet, run a file from `kairos init --installer FILE --no-join` instead."


@click.command()
@click.argument("installer", type=click.Path(path_type=Path))
def install_from(installer: Path) -> None:
    """Install Kairos and the configuration of an INSTALLER on this machine, and start the agent."""
    try:
        commands = _prepare(read_cluster(installer))
        delete_tree(Path(sys.prefix).parent)  # now, because `kairos install` may reboot
        for command in commands:
            if code := subprocess.call(command):
                sys.exit(code)
    except KairosError as error:
        raise click.ClickException(printable_lines(str(error))) from None
    except OSError as error:
        raise click.ClickException(f"{error}. Check the disk, and run this file again.") from None


def _prepare(cluster: Cluster) -> list[Sequence[str]]:
    """Check the machine, give it its files, and return the remaining commands. Raises KairosError, OSError."""
    config = ConfigFile.parse(Path("the installer"), cluster.config)
    facts = Facts(run_here("inspect", functions=remote_functions()))
    if problems := list(find_problems(facts, config.summary.engine, config, is_changing=not facts.has("service"))):
        raise DeployError("\n  ".join(["nothing was changed, because this machine is not ready:", *problems]))
    service = _installed_service() or _provide_kairos()
    is_new = facts.has("left") or not has_run(Path(service.state))
    for line in _write_files(cluster, config, is_new=is_new):
        click.echo(line)
    options = service.command()[len(service.program) + 1 :]  # `install` has the options of `start`
    install = (*service.program, "install", *options)
    return [(*service.program, "join"), install] if facts.has("left") else [install]


def _installed_service() -> AgentService | None:
    return next((each.installed() for each in services() if each.program == "agent"), None)


def _provide_kairos() -> AgentService:
    """Install this Kairos, unless the machine has run its own: only `kairos upgrade agent` changes a node's version."""
    versions = Versions(DEFAULT_HOME, Path("/usr/local"))
    service = AgentService((str(versions.program),))
    if not (versions.program.exists() and has_run(Path(service.state))):
        for line in activate(versions, Path(sys.prefix), test=True, restart=True):
            click.echo(line)
    return service


def _write_files(cluster: Cluster, config: ConfigFile, *, is_new: bool) -> Iterator[str]:
    directory = Path(CONFIG).parent
    directory.mkdir(exist_ok=True)
    unix_now = time.time()
    if cluster.may_start(unix_now):
        yield from allow_start(directory)
    elif is_new:  # before the token, so that an interruption leaves no machine that could start a cluster
        yield from forbid_start(directory, has_quorum=bool(config.summary.quorum))
        yield _why_only_joining(cluster, unix_now)
    yield from write_config(directory, cluster)


def _why_only_joining(cluster: Cluster, unix_now: float) -> str:
    only_joins = "This machine only joins the cluster, and never starts one"
    if not cluster.may_start_until:
        return f"{only_joins}. {_NEW_INSTALLER}"
    if cluster.is_from_the_future(unix_now):
        day = time.strftime("%Y-%m-%d", time.gmtime(unix_now))
        return f"{only_joins}, because its clock says {day}. Set the clock, and run this file again."
    return f"{only_joins}, because the cluster's file is more than {START_DAYS} days old. {_NEW_INSTALLER}"


if __name__ == "__main__":
    install_from()
