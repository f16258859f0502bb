"""The command `kairos restart`."""

from __future__ import annotations

from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.progress import ignore_budgets_option
from kairos_fleet.client.rollouts import Options, Proposal, RolloutClient, rollout_options
from kairos_fleet.rollout.order import key_of

_PLANS = {
    "agent": ("Restart the agent", "Kubernetes keeps running, unless its configuration has changed."),
    "engine": ("Restart Kubernetes", "The nodes are not drained."),
    "machine": ("Reboot", "A node that is drained first is uncordoned when it is ready again."),
}


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...", shell_complete=complete_nodes)
@click.option("--engine", is_flag=True, help="Restart Kubernetes instead of the agent.")
@click.option("--reboot", is_flag=True, help="Drain each machine, and reboot it.")
@click.option("--needed", is_flag=True, help="With --reboot: only where updates ask for it. NODE is optional.")
@ignore_budgets_option()
@rollout_options
@api_option
def restart(nodes: tuple[str, ...], engine: bool, reboot: bool, api: str | None, **options: Any) -> None:
    """Restart the agent, Kubernetes or whole machines, in turns.

    A machine that is offline restarts when it returns, unless it has booted in the meantime.
    """
    if engine and reboot:
        raise click.UsageError("use either --engine or --reboot. A reboot also restarts Kubernetes.")
    is_needed_only = options.pop("needed")
    if is_needed_only and not reboot:
        raise click.UsageError("--needed applies only to reboots. Add --reboot")
    if options.get("ignore_budgets") and not reboot:
        raise click.UsageError("--ignore-budgets applies only to reboots, because other restarts drain no node.")
    if not nodes and not is_needed_only:
        raise click.UsageError("name at least one NODE, or use --reboot --needed")
    client = RolloutClient(ApiClient(api))
    if reboot:
        what = "machine"
    elif engine:
        what = "engine"
    else:
        what = "agent"
    machines = list(dict.fromkeys(map(client.find, nodes))) or client.machines()
    if is_needed_only:
        needing = {peer for peer, each in client.api.get("inventory").items() if each.get("needs_reboot")}
        if not (machines := [each for each in machines if str(each.peer) in needing]):
            click.echo("No machine reports that it needs a reboot.")
            return
    target = {"what": what, "offline": " ".join(key_of(each.peer) for each in machines if not each.is_alive)}
    title, detail = _PLANS[what]
    drained = machines if reboot else ()
    proposal = Proposal(
        kind="restart", title=title, machines=machines, target=target, details=[detail], drained=drained
    )
    client.start(proposal, Options(**options))
