"""`kairos validate` and `kairos schema`: check configuration files, and print their JSON schema."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import click

from kairos_app.cli.configuration.config_files import own_or_selected
from kairos_app.cli.configuration.config_schema import config_schema
from kairos_app.cli.options import PLACES, cluster_option, json_option
from kairos_app.cli.output import print_json
from kairos_app.doctor.config_check import check_config
from kairos_app.install.machine_config import edited_documents, header_errors
from kairos_app.install.network_files import with_applied
from kairos_core.config.key_paths import blocks_of
from kairos_core.errors import ConfigError
from kairos_core.host.files import read_documents
from kairos_core.registry.registry import load_plugins
from kairos_core.system import IS_LINUX


@click.command()
@click.argument("files", nargs=-1, metavar="[FILE|DIRECTORY]...", type=click.Path(path_type=Path))
@click.option(
    "--allow-missing-plugins",
    is_flag=True,
    help="Only warn about plugins that are not installed here, for files that are meant for other machines.",
)
@cluster_option
@json_option
def validate(files: tuple[Path, ...], as_json: bool, allow_missing_plugins: bool = False) -> None:
    """Check cloud-config files (default: this machine's files).

    Files are merged in the order given; the files of a directory are merged in name order. Prints each error on one
    line, with its file and line number, and exits with status 1 if there is any. A choice in p2p.plugins with which
    the agent would not start here is an error too. On a laptop, the default is the selected cluster's file.
    """
    names: list[str] = []
    errors: list[str] = []
    warnings: list[str] = []
    try:
        documents = read_documents(files) if files else own_or_selected(lambda: with_applied(edited_documents()))
        names = [name for name, _ in documents]
        if not documents:
            raise ConfigError(f"there is no configuration in {PLACES}. Name the files to check.")
        errors, warnings = _check(documents, allow_missing_plugins=allow_missing_plugins)
    except ConfigError as error:
        errors = str(error).splitlines()
    if as_json:
        print_json({"valid": not errors, "files": names, "errors": errors, "warnings": warnings})
    else:
        for error_line in errors:
            click.echo(f"Error: {error_line}", err=True)
        for warning in warnings:
            click.echo(f"Warning: {warning}", err=True)
        if not errors:
            click.echo("valid")
    sys.exit(1 if errors else 0)


def _check(documents: Sequence[tuple[str, str]], *, allow_missing_plugins: bool) -> tuple[list[str], list[str]]:
    """Return the errors in the choice of plugins, and all warnings. Raises ConfigError for other errors."""
    checked = check_config(documents, allow_missing=allow_missing_plugins)
    if IS_LINUX:
        from kairos_app.cli.upgrade_checks.refusal import upgrade_refusal

        if refusal := upgrade_refusal(documents):
            return [refusal], []  # `kairos deploy` shows only the last lines
    problems = checked.problems
    errors = [*header_errors(documents, blocks_of(load_plugins().sections())), *problems.errors]
    warnings = checked.warnings
    if allow_missing_plugins:
        return errors, [*warnings, *problems.missing]
    if problems.missing:
        warnings.append("if the files are meant for machines with other plugins, add --allow-missing-plugins")
    return [*errors, *problems.missing], warnings


@click.command()
@json_option
def schema(as_json: bool = True) -> None:
    """Print the JSON schema of the configuration.

    Point an editor to it: write it to a file, and begin the cloud-config with
    `# yaml-language-server: $schema=FILE`.
    """
    print_json(config_schema(load_plugins().sections()))
