"""The command `kairos restart`."""

from __future__ import annotations

from typing import Any

import click

from kairos_core import ApiClient, api_option
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient, rollout_options


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option("--engine", is_flag=True, required=True, help="Restart Kubernetes.")
@rollout_options
@api_option
def restart(nodes: tuple[str, ...], engine: bool, api: str | None, **options: Any) -> None:
    """Restart Kubernetes on other machines, in turns."""
    client = RolloutClient(ApiClient(api))
    machines = list(dict.fromkeys(map(client.find, nodes)))
    client.start(Proposal(kind="restart", title="Restart Kubernetes", machines=machines), Options(**options))
