"""Runs the checks of `kairos validate` on the cluster's file, before a machine gets it."""

from __future__ import annotations

import click

from kairos_app.cli.output import printable
from kairos_app.doctor.config_check import check_config
from kairos_app.doctor.file_permissions import make_private
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.processes import DeployError


def check_file(config: ConfigFile, *, may_refuse: bool = False) -> None:
    """Print the problems of a file, and keep other users from reading it. Raises ConfigError.

    With `may_refuse`, raise DeployError for a choice of plugins that no agent accepts.
    A machine may have plugins that this computer lacks, so each machine checks the names before it is changed.
    """
    documents = [(str(config.path), config.text)]
    checked = check_config(documents, allow_missing=True)
    make_private(documents, checked.config)
    problems = checked.problems
    if problems.errors and may_refuse:
        raise DeployError("\n".join(problems.errors))
    for warning in (*problems.errors, *checked.warnings, *problems.missing):
        click.echo(f"Warning: {printable(warning)}", err=True)
