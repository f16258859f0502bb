"""`kairos engine`: manages the Kubernetes service on this machine. Works without a running agent."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from kairos_app.cli.group import CommandGroup
from kairos_app.cli.local_commands import check_selected_cluster
from kairos_app.cli.options import config_option, json_option
from kairos_app.cli.output import print_result, printable
from kairos_app.install.init_system import find_init
from kairos_app.install.installer import Installation, installed_configs
from kairos_app.install.network_files import with_applied
from kairos_core.agent.assembly import make_engine
from kairos_core.config import Config
from kairos_core.errors import ConfigError, ControlError
from kairos_core.host.files import read_documents
from kairos_core.interfaces import Engine, EngineService
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import PluginRegistry, load_plugins

NO_ENGINE = "no Kubernetes engine is installed. Run: kairos plugins install --official engine_k3s"
NO_SERVICE = "there is no Kubernetes on this machine: no agent has started it yet, or the engine has no service."
UNTIL = "It stays stopped until you run `kairos engine start`, the agent restarts (also at boot), or its plan changes."

_engine_option = config_option(
    "Cloud-config that selects the engine; may be repeated.  [default: that of the installed agent]"
)


@click.group(cls=CommandGroup)
def engine() -> None:
    """Manage the Kubernetes service on this machine.

    These commands need root, but no running agent.

    If etcd no longer accepts one of several k3s masters, for example after a change of its address, let it rejoin:

    \b
      1. On it, stop the agent, and run: kairos engine stop
      2. On another master, run: k3s kubectl delete node NAME
      3. On it, run:
         mv /var/lib/rancher/k3s/server/db /var/lib/rancher/k3s/server/db.old
      4. Start its agent. When it is ready, delete db.old.
    """


@engine.command("status")
@_engine_option
@json_option
def status(paths: tuple[Path, ...], as_json: bool) -> None:
    """Show whether the service is running, and the engine's version. For Kubernetes health, see `kairos status`."""
    with _local_service(paths) as (run, found, service):
        is_running = run(service.is_running())
        version = run(found.installed())
    state = "running" if is_running else "stopped"
    shown = printable(version or "the binary is missing")
    document = {"service": service.name, "running": is_running, "version": version}
    print_result(document, f"service  {service.name}: {state}\nversion  {shown}", as_json=as_json)


@engine.command("logs")
@click.option("-n", "--lines", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="Lines to show.")
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@_engine_option
def logs(lines: int, follow: bool, paths: tuple[Path, ...]) -> None:
    """Print the Kubernetes log, with the secrets known to Kairos redacted."""

    async def show(service: EngineService) -> None:
        async for line in service.log(lines, follow=follow):
            click.echo(printable(line.expandtabs()))

    with suppress(KeyboardInterrupt), _local_service(paths) as (run, _, service):  # Ctrl-C ends --follow
        run(show(service))


@engine.command("start")
@_engine_option
def start(paths: tuple[Path, ...]) -> None:
    """Start Kubernetes with the configuration that the agent last wrote."""
    with _local_service(paths) as (run, _, service):
        run(service.start())
    click.echo(f"started {service.name}")


@engine.command("stop")
@_engine_option
def stop(paths: tuple[Path, ...]) -> None:
    """Stop Kubernetes on this machine. Its containers may keep running.

    The agent starts it again after its own restart, or when it gets a new configuration for Kubernetes.
    """
    with _local_service(paths, is_disruptive=True) as (run, _, service):
        run(service.stop())
    click.echo(f"stopped {service.name}. {UNTIL}")


@engine.command("restart")
@_engine_option
def restart(paths: tuple[Path, ...]) -> None:
    """Restart Kubernetes on this machine."""
    with _local_service(paths, is_disruptive=True) as (run, _, service):
        run(service.stop())
        run(service.start())
    click.echo(f"restarted {service.name}")


@engine.command("use-os-version")
@_engine_option
def use_os_version(paths: tuple[Path, ...]) -> None:
    """Run the Kubernetes in the image of the Kairos OS again.

    Deletes the version that `kairos upgrade kubernetes` has installed on this machine, and restarts the agent and
    Kubernetes. Refuses a downgrade. Run it on one machine at a time, masters first.
    """
    from kairos_sdk.engine import os_version

    with _local_service(paths, is_disruptive=True) as (run, found, service):
        agent = Installation(find_init(Path("/"), must_run=True), is_live=True)
        run(os_version.use_os_version(found.upgrader()))
        version = printable(run(found.installed()))
    agent.require_restart()  # the service of Kubernetes still names the deleted binary
    if agent.restart_if_required():
        click.echo(f"restarted the agent, which runs {service.name} {version}. See: kairos status")
    else:
        click.echo(f"To run {service.name} {version}, start the agent.")


def configured_engine(paths: Sequence[str | Path]) -> Engine | None:
    """Create the configured engine. If the configuration is unreadable, warn and create the default engine.

    An engine finds its service by its record on disk, so it can be stopped in either case. Raises PluginError.
    """
    return make_engine(*configuration(paths))


def configuration(paths: Sequence[str | Path]) -> tuple[Config | None, PluginRegistry]:
    """Return this machine's configuration and plugins. If the configuration is unreadable, warn and use None."""
    plugins = load_plugins()
    try:
        documents = with_applied(read_documents([Path(path) for path in paths]))
        config = parse_with_plugins(documents, plugins) if documents else None
    except ConfigError as error:
        click.echo(f"Warning: using the default Kubernetes engine, because {error}", err=True)
        config = None
    return config, plugins.without_disabled(config)


@contextmanager
def _local_service(
    paths: Sequence[Path], *, is_disruptive: bool = False
) -> Iterator[tuple[Callable[..., Any], Engine, EngineService]]:
    """Yield a function that runs a coroutine, this machine's Kubernetes engine, and its service. Raises KairosError."""
    check_selected_cluster(paths, is_disruptive=is_disruptive)
    found = configured_engine(paths or installed_configs())
    if found is None:
        raise ControlError(NO_ENGINE)
    with asyncio.Runner() as runner:
        service = runner.run(found.service())
        if service is None:
            foreign = runner.run(found.foreign_kubernetes())
            raise ControlError(f"{foreign.message}; {foreign.remedy}" if foreign else NO_SERVICE)
        yield runner.run, found, service
