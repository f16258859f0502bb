"""The part of `kairos init --from` that reads the copy outside the cluster."""

from __future__ import annotations

import click

from kairos_app.cli.offsite_access import ask_destination, service_options
from kairos_app.cli.output import say
from kairos_app.cli.renew_config import config_for_rebuild
from kairos_core import keep_old_names
from kairos_fleet.recovery.database import NO_OBJECTS
from kairos_fleet.recovery.outside import absolute, choose_cluster_file, operator_keys, read_copies


@click.command()
@click.argument("destination")
@service_options
@click.option("--name", default="")
@click.option("--preferred", default="")
@click.option("--same-network", is_flag=True)
def cluster_file(
    destination: str, name: str, *, same_network: bool = False, preferred: str = "", **service: str
) -> str:
    """Fetch the cluster's file from the copy outside the cluster."""
    operator_keys()  # a missing key comes before any question
    copies = read_copies(ask_destination(absolute(destination), **service))
    text, newest = choose_cluster_file(copies, name, same_network=same_network, preferred=preferred)
    if same_network:
        return text
    if newest.entry.is_external:
        say(f"{NO_OBJECTS} A rebuild needs that database, or your dump of it.")
    return config_for_rebuild(text, newest.entry.scope, is_external=newest.entry.is_external)


keep_old_names(__name__)
