"""The command `kairos restart`."""

from __future__ import annotations

from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option, complete_nodes
from kairos_fleet.rollout.client import Options, Proposal, RolloutClient, rollout_options
from kairos_fleet.rollout.order import key_of

_PLANS = {
    "agent": ("Restart the agent", "Kubernetes keeps running."),
    "engine": ("Restart Kubernetes", "The nodes are not drained."),
    "machine": ("Reboot", "A node that is drained first is uncordoned when it is ready again."),
}


@click.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...", shell_complete=complete_nodes)
@click.option("--engine", is_flag=True, help="Restart Kubernetes instead of the agent.")
@click.option("--reboot", is_flag=True, help="Drain each machine, and reboot it.")
@rollout_options
@api_option
def restart(nodes: tuple[str, ...], engine: bool, reboot: bool, api: str | None, **options: Any) -> None:
    """Restart the agent, Kubernetes or whole machines, in turns.

    A machine that is offline restarts when it returns, unless it has booted in the meantime.
    """
    if engine and reboot:
        raise click.UsageError("use either --engine or --reboot. A reboot also restarts Kubernetes.")
    client, what = RolloutClient(ApiClient(api)), "machine" if reboot else "engine" if engine else "agent"
    machines = list(dict.fromkeys(map(client.find, nodes)))
    target = {"what": what, "offline": " ".join(key_of(each.peer) for each in machines if not each.is_alive)}
    title, detail = _PLANS[what]
    drained = machines if reboot else ()
    proposal = Proposal(
        kind="restart", title=title, machines=machines, target=target, details=[detail], drained=drained
    )
    client.start(proposal, Options(**options))
