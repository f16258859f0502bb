"""The commands `kairos metrics config`, `kairos metrics token` and `kairos metrics rules`."""

from __future__ import annotations

from importlib.resources import files
from typing import Any

import click
import yaml

from kairos_app.api.client import ApiClient
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import make_stdout_private, print_json, printable
from kairos_core.yaml.verbatim import dump_yaml


@click.group(cls=CommandGroup)
def metrics() -> None:
    """Set up monitoring with Prometheus.

    First set p2p.metrics.enable to true on the machines, for example with kairos apply.
    """


@metrics.command()
@json_option
@api_option
def config(as_json: bool, api: str | None) -> None:
    """Print a Prometheus configuration that scrapes all machines.

    The configuration contains the read-only token, and loads the alert rules from kairos-alerts.yml.
    """
    answer = ApiClient(api).get("prometheus")
    machines = answer["machines"]
    if missing := [each["name"] for each in machines if not each["target"]]:
        click.echo(f"Warning: these machines do not serve metrics: {printable(', '.join(missing))}", err=True)
    job = {
        "job_name": "kairos",
        "authorization": {"credentials": answer["token"]},
        "static_configs": [
            {"targets": [each["target"]], "labels": {"instance": each["name"]}} for each in machines if each["target"]
        ],
    }
    make_stdout_private()
    _print({"rule_files": ["kairos-alerts.yml"], "scrape_configs": [job]}, as_json)


@metrics.command()
@json_option
@api_option
def token(as_json: bool, api: str | None) -> None:
    """Print the read-only bearer token for /metrics."""
    value = ApiClient(api).get("prometheus")["token"]
    make_stdout_private()
    if as_json:
        print_json({"token": value})
    else:
        click.echo(value)


@metrics.command()
@json_option
def rules(as_json: bool) -> None:
    """Print the alert rules for Prometheus."""
    text = files(__package__).joinpath("alerts.yml").read_text()
    if as_json:
        print_json(yaml.safe_load(text))
    else:
        click.echo(text, nl=False)


def _print(document: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json(document)
    else:
        click.echo(dump_yaml(document), nl=False)
