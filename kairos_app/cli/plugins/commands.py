"""The commands `kairos plugins list`, `install`, `remove` and `new`."""

from __future__ import annotations

import secrets
from dataclasses import asdict
from pathlib import Path

import click

from kairos_app.api.on_demand import outdate_bridges
from kairos_app.cli.command_table import ALIASES, COMMANDS
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import config_option, json_option
from kairos_app.cli.output import print_json, print_table
from kairos_app.install.origin import official_plugin
from kairos_app.install.third_party import extras_of, plugin_location
from kairos_core.agent.assembly import no_transport
from kairos_core.agent.standalone import with_network
from kairos_core.config import Config
from kairos_core.crypto.token import format_token, new_token
from kairos_core.errors import PluginError
from kairos_core.host.files import read_documents
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.loader import Record
from kairos_core.registry.providers import Kind
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_core.registry.selection import selected_names

KINDS = (
    *("discovery", "transport", "ledger_store", "network", "engine", "job", "peer_service"),
    *("routes", "commands", "actions", "loss_handler", "extension"),
)


@click.group(cls=CommandGroup)
def plugins() -> None:
    """List, install, remove or create plugins."""


@plugins.command("list")
@config_option("Cloud-config file or directory that selects the providers; may be repeated.  [default: none]")
@json_option
def list_plugins(paths: tuple[Path, ...], as_json: bool) -> None:
    """List the providers of the installed plugins, and which of them a node would use.

    STATE is loaded, failed, refused (by the plugin itself) or disabled (by the configuration); REASON says why.
    To turn something off, put its NAME, PLUGIN or DISTRIBUTION into p2p.plugins.disabled.
    """
    installed = load_plugins()
    config = with_network(_config(paths, installed), installed)
    installed = installed.without_disabled(config)
    rows, warnings = _rows(installed, config)
    for warning in (*installed.mistakes, *installed.warnings, *warnings):
        click.echo(f"Warning: {warning}", err=True)
    if as_json:
        print_json(rows)
    else:
        header = ("kind", "name", "distribution", "version", "state", "chosen", "plugin", "reason")
        shown = [{**row, "chosen": "yes" if row["chosen"] else ""} for row in rows]
        print_table([column.upper() for column in header], [[str(row[column]) for column in header] for row in shown])


def _config(paths: tuple[Path, ...], installed: PluginRegistry) -> Config:
    if paths:
        return parse_with_plugins(read_documents(paths), installed)
    text = f"p2p: {{network_token: {format_token(new_token(secrets.choice))}}}"
    return parse_with_plugins([("the default configuration", text)], installed)


def _rows(installed: PluginRegistry, config: Config) -> tuple[list[dict[str, str | bool]], list[str]]:
    used: set[tuple[str, str]] = set()
    warnings = []
    for kind in Kind:
        try:
            names = selected_names(kind, config, config.p2p, installed) if config.p2p else ()
            used |= {(kind.value, name) for name in names}
        except PluginError as error:
            warnings.append(str(error))
            continue
        if kind is Kind.TRANSPORT and config.p2p and not names:
            warnings.append(no_transport(installed))
    rows = [_row(record, (record.kind, record.name) in used) for record in installed.records]
    return sorted(rows, key=lambda row: (_rank(str(row["kind"])), str(row["name"]))), warnings


def _row(record: Record, is_used: bool) -> dict[str, str | bool]:
    row = asdict(record)
    is_chosen = is_used and record.state == "loaded"
    reason = row.pop("reason")
    if record.kind == "commands" and (record.name in COMMANDS or record.name in ALIASES):
        is_chosen = False
        reason = "a built-in command has this name"
    return {**row, "chosen": is_chosen, "reason": reason}


def _rank(kind: str) -> int:
    return KINDS.index(kind) if kind in KINDS else len(KINDS)


@plugins.command("install")
@click.argument("sources", nargs=-1, required=True, metavar="SOURCE...")
@click.option("--official", is_flag=True, help="Install Kairos' own plugins by name, such as engine_k0s.")
def install_plugins(sources: tuple[str, ...], official: bool = False) -> None:
    """Install plugins. Upgrades keep them, and Kairos keeps its version.

    SOURCE is what pip accepts: a name, a wheel, a directory or a URL. pip's configuration and variables apply.
    If a plugin does not load, or breaks another one or this machine's configuration, nothing is changed.

    No package index has Kairos' own plugins. --official takes them, and the test kit (testing), from the Git repository
    or the directory from which pip or uv installed Kairos.
    """
    if official:
        sources = tuple(map(official_plugin, sources))
    names = plugin_location().install(sources)
    outdate_bridges()
    click.echo(f"installed the plugins {', '.join(names)}. On a node, restart the agent to use the change.")
    click.echo("To bring them from a laptop to the cluster's machines, run: kairos upgrade agent")
    if any(extras for _, extras in map(extras_of, sources)):
        click.echo(
            "Warning: the machines get only the libraries that a plugin always requires, not an extra's.", err=True
        )


@plugins.command("remove")
@click.argument("distributions", nargs=-1, required=True, metavar="NAME...")
def remove_plugins(distributions: tuple[str, ...]) -> None:
    """Remove plugins from this installation.

    NAME is a plugin's distribution, or the end of that name. For a third-party plugin, it may also be a provider.
    If another plugin or this machine's configuration needs one of them, nothing is changed.
    """
    names = plugin_location().remove(distributions)
    outdate_bridges()
    click.echo(f"removed the plugins {', '.join(names)}. Restart the agent to use the change.")


@plugins.command("new")
@click.argument("kind", type=click.Choice(KINDS))
@click.argument("name")
@click.argument("directory", type=click.Path(path_type=Path))
def new_plugin(kind: str, name: str, directory: Path) -> None:
    """Create a plugin project in DIRECTORY with a provider of this KIND and NAME.

    The project can be installed as it is. An engine, job, peer service, route, command or action starts as a working
    example. The test of any other kind passes once you have implemented its methods.
    """
    from kairos_app.cli.plugins.scaffold import write_project

    for path in write_project(kind, name, directory):
        click.echo(str(path))
