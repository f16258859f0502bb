"""`kairos cluster`: lists clusters, replaces a lost cluster, or resolves a conflict between two clusters."""

from __future__ import annotations

import os

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.clusters import Cluster, all_clusters, selected_name
from kairos_app.api.on_demand import ClusterBridge
from kairos_app.cli import progress
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.machines.forgotten_masters import restore_masters
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json, print_result, printable, say
from kairos_app.cli.plugins.plugin_commands import find_plugin_command, plugin_command_names
from kairos_app.cli.progress import yes_option
from kairos_app.cli.signing import Signer
from kairos_app.cli.sudo import shell_program
from kairos_core.errors import ControlError, KairosError

WHAT_IT_DOES = """\
This abandons the cluster {cluster} (generation {generation}) and creates a new, empty one:
- all its nodes, at every site, stop taking roles in the old cluster and elect a new first master;
- workers leave the old cluster and join the new one; their workloads stop;
- the data of the old cluster stays on its masters, untouched; an old master that returns needs your decision.
Do this only if the master is permanently lost and has no backup, or if the cluster's keys were stolen.
If the master is only off, switch it on. To keep the data and the keys, run instead: kairos restore"""

NEVER_READY = """\
No master of the cluster {cluster} has ever been ready. This creates a new, empty cluster on the machines that are
online. The former master keeps its data, and can join later."""

USED_DATABASE = """\
The old cluster stays in its external database, and a new one cannot start there. Stop Kubernetes on the old masters
(kairos engine stop), and empty the database, or set another one in the configuration of the new masters."""


class _ClusterGroup(CommandGroup):
    """The command group `kairos cluster`, including the subcommands that plugins register as `cluster.NAME`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *plugin_command_names("cluster")})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if (builtin := super().get_command(ctx, cmd_name)) is not None:
            return builtin
        offer = find_plugin_command(f"cluster.{cmd_name}")
        return offer.create() if offer else None


@click.group(cls=_ClusterGroup)
def cluster() -> None:
    """List, test or replace clusters, or change masters."""


@cluster.command("list")
@json_option
def list_clusters(as_json: bool) -> None:
    """List the clusters that this machine has a file for. Select one with --cluster NAME."""
    selected = selected_name()
    rows = [
        {
            "name": each.name,
            "current": each.name == selected if selected else each.is_default,
            "bridge": _bridge_state(each),
            "file": str(each.file),
        }
        for each in all_clusters().values()
    ]
    if as_json:
        print_json(rows)
    elif rows:
        cells = [["*" * bool(row["current"]), row["name"], row["bridge"], row["file"]] for row in rows]
        click.echo(format_columns(["CURRENT", "NAME", "BRIDGE", "FILE"], cells))
    else:
        advice = f"To create a cluster, run: {shell_program()} deploy HOST"
        click.echo(f"This machine has no cluster's file. {advice}", err=True)


def _bridge_state(known: Cluster) -> str:
    if not os.path.exists(known.file):
        return "missing file"
    try:
        bridge = ClusterBridge(known)
    except KairosError:
        return "invalid file"
    if bridge.is_on_demand:
        return "on demand"
    return "running" if bridge.find() else "stopped"


@cluster.command("new-generation")
@yes_option()
@click.option("--force", is_flag=True, help="Proceed even if a master of the cluster is running and ready.")
@api_option
@json_option
def new_generation(yes: bool, force: bool, api: str | None, as_json: bool) -> None:
    """Abandon the cluster and create a new, empty one. Use this if `kairos restore` has no backup."""
    client = ApiClient(api)
    signer = Signer.find(client, "begin a new generation")
    draft = client.post({"force": force}, "drafts", "cluster") if signer else {}
    masters = printable(", ".join(draft.get("masters", ())))
    if not yes:
        _explain_new_generation(client, masters)
    if client.status()["has_external_datastore"]:
        click.echo(USED_DATABASE, err=True)
    progress.confirm("Abandon the cluster?", yes=yes)
    if signer:
        signer.confirm(draft)
    answer = draft or client.post({"force": force}, "cluster", "new-generation")
    if as_json:
        print_json({"generation": answer["generation"]})
    elif signer:
        click.echo(
            f"A new cluster (generation {answer['generation']}) starts on {masters}. Watch it: kairos status --watch"
        )
    else:
        click.echo(
            f"A new cluster (generation {answer['generation']}) is requested. It starts when the nodes have seen no "
            "ready master for five minutes (p2p.auto.ha.replace_after). Watch it: kairos status --watch"
        )


def _explain_new_generation(client: ApiClient, masters: str) -> None:
    """Explain what replacing the cluster does."""
    status = client.status()
    names = {"cluster": printable(status["cluster_id"] or "(none yet)"), "generation": status["generation"]}
    text = NEVER_READY if status.get("was_never_ready") else WHAT_IT_DOES
    click.echo(text.format(**names), err=True)
    if masters:
        say(f"The new masters: {masters}. To choose others, first run: kairos role spare NODE")


@cluster.command("confirm")
@click.argument("node", shell_complete=complete_nodes)
@api_option
def confirm(node: str, api: str | None) -> None:
    """Confirm that NODE's cluster is the valid one. Name a machine that you trust: other clusters are fenced off.

    If the cluster has forgotten its masters, this restores them from the list of the master NODE.
    """
    client = ApiClient(api)
    if restore_masters(client, node):
        return
    signer = Signer.require_operator_key(client, "confirm a cluster")
    draft = signer.subject(node)["cluster"]
    if draft is None:
        raise ControlError(f"{node} is not in a cluster. Name a machine that runs Kubernetes: kairos role list")
    signer.confirm(draft)
    click.echo(printable(f"{draft['cluster_id']}, created by {draft['masters'][0]}, is the cluster of this network."))


@cluster.command("adopt")
@click.argument("cluster_id", metavar="CLUSTER")
@api_option
@json_option
def adopt(cluster_id: str, api: str | None, as_json: bool) -> None:
    """Move this machine from its current cluster to CLUSTER. `kairos doctor` shows the cluster id.

    Workloads of the old cluster on this machine stop. If it was a master, the old cluster's data stays on its disk.
    If the network has several clusters and no operator key, this also chooses CLUSTER as the one to keep.
    """
    answer = ApiClient(api).post({"cluster_id": cluster_id}, "cluster", "adopt")
    text = f"This machine is joining the cluster {printable(answer['cluster_id'])}. Watch it: kairos status --watch"
    print_result(answer, text, as_json=as_json)
