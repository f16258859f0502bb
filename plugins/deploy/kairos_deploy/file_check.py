"""Runs the checks of `kairos validate` on the cluster's file, before a machine gets it."""

from __future__ import annotations

import click

from kairos_app.cli.output import printable
from kairos_app.doctor.config_check import check_config
from kairos_deploy.config_file import ConfigFile
from kairos_deploy.processes import DeployError


def check_file(config: ConfigFile, *, may_refuse: bool = False) -> None:
    """Print the problems of a file. With `may_refuse`, raise DeployError for a choice of plugins that no agent accepts.

    A machine may have plugins that this computer lacks, so each machine checks the names before it is changed.
    """
    checked = check_config([(str(config.path), config.text)], allow_missing=True)
    problems = checked.problems
    if problems.errors and may_refuse:
        raise DeployError("\n".join(problems.errors))
    for warning in (*problems.errors, *checked.warnings, *problems.missing):
        click.echo(f"Warning: {printable(warning)}", err=True)
