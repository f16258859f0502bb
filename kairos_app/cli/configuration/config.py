"""`kairos config`: shows the effective settings of this machine, and the file that sets each."""

from __future__ import annotations

import json
from pathlib import Path

import click

from kairos_app.cli.configuration.config_files import own_or_selected
from kairos_app.cli.options import PLACES, cluster_option, json_option, state_option
from kairos_app.cli.output import format_columns, print_json, printable
from kairos_app.doctor.effective_config import effective_settings
from kairos_app.install.machine_config import agent_documents
from kairos_app.install.network_files import with_applied
from kairos_core.errors import ConfigError
from kairos_core.host.files import APPLIED_SETTINGS, read_documents
from kairos_core.registry.configuration import parse_with_plugins
from kairos_core.registry.registry import load_plugins


@click.command("config")
@click.argument("files", nargs=-1, metavar="[FILE|DIRECTORY]...", type=click.Path(path_type=Path))
@click.option("--all", "with_defaults", is_flag=True, help="Also show settings that are at their defaults.")
@state_option
@cluster_option
@json_option
def config(files: tuple[Path, ...], with_defaults: bool, state: Path, as_json: bool) -> None:
    """Show the effective settings, and the source of each.

    Reads cloud-config files as the agent does: it merges them and translates old setting names. Without arguments,
    reads the files of this machine, and what `kairos apply` has set. On a laptop, reads the selected cluster's file.
    Secrets are shown as ***.
    """
    documents = read_documents(files) if files else own_or_selected(lambda: with_applied(agent_documents(), state))
    if not documents:
        raise ConfigError(f"there is no configuration in {PLACES}. Name the files to show.")
    plugins = load_plugins()
    found, warnings = effective_settings(documents, plugins.sections(), config=parse_with_plugins(documents, plugins))
    settings = [setting for setting in found if with_defaults or setting.mark is not None]
    if as_json:
        print_json(
            [
                {
                    "setting": setting.path,
                    "value": setting.value,
                    "file": setting.mark.file if setting.mark else None,
                    "line": setting.mark.line if setting.mark else None,
                }
                for setting in settings
            ]
        )
        return
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    applied = {
        each.mark: "kairos apply" for each in settings if each.mark and each.mark.file == str(state / APPLIED_SETTINGS)
    }
    rows = [
        (each.path, _text(each.value), applied.get(each.mark, each.mark) if each.mark else "default")
        for each in settings
    ]
    click.echo(format_columns(("SETTING", "VALUE", "FROM"), rows) if rows else "The files contain no Kairos settings.")


def _text(value: object) -> str:
    """Format a value as in a configuration file."""
    if value is None:
        return ""
    return value if isinstance(value, str) else json.dumps(value)
