"""The command group `kairos upgrade`."""

import click

from kairos_fleet.agent.command import agent
from kairos_fleet.kubernetes.command import kubernetes

group = click.Group("upgrade", [agent, kubernetes], help="Upgrade all machines of the cluster, in turns.")
