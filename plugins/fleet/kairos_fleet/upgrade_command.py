"""The command group `kairos upgrade`."""

import click

from kairos_fleet.agent.command import agent
from kairos_fleet.kubernetes.command import kubernetes


@click.group("upgrade")
def group() -> None:
    """Upgrade all machines of the cluster, in turns."""


group.add_command(agent)
group.add_command(kubernetes)
