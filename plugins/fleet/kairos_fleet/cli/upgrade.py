"""The command group `kairos upgrade`."""

import click

from kairos_fleet.cli.upgrade_agent import agent
from kairos_fleet.cli.upgrade_kubernetes import kubernetes

group = click.Group("upgrade", [agent, kubernetes], help="Upgrade all machines of the cluster, in turns.")
