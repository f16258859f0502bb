"""`kairos engine`: manages the Kubernetes service on this machine. Works without a running agent."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click

from kairos_app.cli.options import config_option, json_option
from kairos_app.cli.output import print_json, printable
from kairos_core.errors import ConfigError, ControlError

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.interfaces import Engine, EngineService
    from kairos_core.registry.registry import PluginRegistry

_T = TypeVar("_T")

NO_ENGINE = "no Kubernetes engine is installed. Install kairos-engine-k3s, or another one."
NO_SERVICE = "there is no Kubernetes on this machine: no agent has started it yet, or the engine has no service."
UNTIL = "It stays stopped until you run `kairos engine start`, the agent restarts (also at boot), or its plan changes."

_engine_option = config_option(
    "Cloud-config that selects the engine; may be repeated.  [default: that of the installed agent]"
)


@click.group()
def engine() -> None:
    """Manage the Kubernetes service on this machine."""


@engine.command("status")
@_engine_option
@json_option
def status(paths: tuple[Path, ...], as_json: bool) -> None:
    """Show whether the service is running, and the engine's version. For Kubernetes health, see `kairos status`."""

    async def describe(engine: Engine, service: EngineService) -> dict[str, object]:
        runs = await service.is_running()
        return {"service": service.name, "running": runs, "version": await engine.installed()}

    found = _with_service(paths, describe)
    if as_json:
        print_json(found)
    else:
        version = printable(str(found["version"] or "the binary is missing"))
        click.echo(f"service  {found['service']}: {'running' if found['running'] else 'stopped'}\nversion  {version}")


@engine.command("logs")
@click.option("-n", "--lines", type=click.IntRange(1, 1_000_000), default=100, show_default=True, help="Lines to show.")
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@_engine_option
def logs(lines: int, follow: bool, paths: tuple[Path, ...]) -> None:
    """Print the Kubernetes log, with the secrets known to Kairos redacted."""

    async def show(_: Engine, service: EngineService) -> None:
        async for line in service.log(lines, follow=follow):
            click.echo(printable(line.expandtabs()))

    with contextlib.suppress(KeyboardInterrupt):  # Ctrl-C ends --follow
        _with_service(paths, show)


@engine.command("start")
@_engine_option
def start(paths: tuple[Path, ...]) -> None:
    """Start Kubernetes with the configuration that the agent last wrote."""

    async def begin(_: Engine, service: EngineService) -> str:
        await service.start()
        return service.name

    click.echo(f"started {_with_service(paths, begin)}")


@engine.command("stop")
@_engine_option
def stop(paths: tuple[Path, ...]) -> None:
    """Stop Kubernetes on this machine. Its containers may keep running."""

    async def end(_: Engine, service: EngineService) -> str:
        await service.stop()
        return service.name

    click.echo(f"stopped {_with_service(paths, end)}. {UNTIL}")


@engine.command("restart")
@_engine_option
def restart(paths: tuple[Path, ...]) -> None:
    """Restart Kubernetes on this machine."""

    async def renew(_: Engine, service: EngineService) -> str:
        await service.stop()
        await service.start()
        return service.name

    click.echo(f"restarted {_with_service(paths, renew)}")


def configured_engine(paths: Sequence[str | Path]) -> Engine | None:
    """Create the configured engine. If the configuration is unreadable, warn and create the default engine.

    An engine finds its service by its record on disk, so it can be stopped in either case. Raises PluginError.
    """
    from kairos_core.agent.assembly import make_engine

    return make_engine(*configuration(paths))


def configuration(paths: Sequence[str | Path]) -> tuple[Config | None, PluginRegistry]:
    """Return this machine's configuration and plugins. If the configuration is unreadable, warn and use None."""
    from kairos_app.install.network_files import with_applied
    from kairos_core.config import parse_config
    from kairos_core.host.files import read_documents
    from kairos_core.registry.registry import load_plugins

    plugins = load_plugins()
    try:
        documents = with_applied(read_documents([Path(path) for path in paths]))
        config = parse_config(documents, plugins.sections()) if documents else None
    except ConfigError as error:
        click.echo(f"Warning: using the default Kubernetes engine, because {error}", err=True)
        config = None
    return config, plugins.without_disabled(config)


def _with_service(paths: Sequence[Path], work: Callable[[Engine, EngineService], Awaitable[_T]]) -> _T:
    """Call the function `work` with this machine's Kubernetes engine and its service. Raises KairosError."""
    made = configured_engine(paths or _installed_configs())
    if made is None:
        raise ControlError(NO_ENGINE)
    engine = made

    async def run() -> _T:
        service = await engine.service()
        if service is None:
            raise ControlError(NO_SERVICE)
        return await work(engine, service)

    return asyncio.run(run())


def _installed_configs() -> Sequence[str]:
    """Return the configuration files of the installed agent service; empty if it is not installed."""
    from kairos_app.install.init_system import installed_init, running_init
    from kairos_app.install.installer import Installation

    init = running_init() or installed_init()
    agent = Installation(init, is_live=False).installed() if init else None
    return agent.configs if agent else ()
