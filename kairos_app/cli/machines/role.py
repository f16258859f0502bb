"""`kairos role`: lists the roles of nodes, and sets them."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import redirect_stdout
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.diagnosis.status_text import machine_names
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.loss_handlers import plan_loss_of_node
from kairos_app.cli.machines.removal_checks import (
    Removal,
    check_new_master,
    confirm_on_terminal,
    find_drain,
    find_removal,
    master_refusal,
    node_lines,
)
from kairos_app.cli.options import api_option, checked_network, complete_nodes, json_option, network_option
from kairos_app.cli.output import format_columns, print_json, print_result, printable, say
from kairos_app.cli.progress import ignore_budgets_option, yes_option
from kairos_app.health.words import machine_words
from kairos_core.cluster.machine_lookup import other_cluster_message
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss
from kairos_core.model import Role

_FIELDS = ("name", "peer", "role", "address", "alive")


@click.group(cls=CommandGroup)
def role() -> None:
    """List and set the roles of nodes."""


@role.command("list")
@network_option
@api_option
@json_option
def list_roles(network_id: str | None, api: str | None, as_json: bool) -> None:
    """List the nodes with their roles."""
    client = ApiClient(api)
    if network_id:
        checked_network(client, network_id)
    machines = [machine for machine in client.get("machines") if machine["kind"] != "operator"]
    rows = [{field: machine[field] for field in _FIELDS} for machine in machines]
    if as_json:
        print_json(rows)
        return
    names = machine_names(machines)
    table = [
        (names[each["peer"]], machine_words(each).role, each["address"], "yes" if each["alive"] else "no")
        for each in machines
    ]
    click.echo(format_columns(("NODE", "ROLE", "ADDRESS", "ALIVE"), table))


@role.command("set")
@click.argument("node", shell_complete=complete_nodes)
@click.argument("wish", metavar="ROLE", type=click.Choice([*map(str, Role), "auto"]))
@ignore_budgets_option()
@yes_option()
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing.")
@network_option
@api_option
@json_option
def set_role(  # noqa: PLR0913 - one parameter for each option
    node: str,
    wish: str,
    network_id: str | None,
    api: str | None,
    as_json: bool,
    *,
    yes: bool = False,
    dry_run: bool = False,
    ignore_budgets: bool = False,
) -> None:
    """Set the role of NODE. NODE is a machine name, a peer id, or the last eight characters of a peer id.

    ROLE is master, master/clusterinit, master/ha, worker, none, or auto to let the network decide. A master
    gets the role worker or none only if the cluster keeps running without it.
    """
    from kairos_app.cli.signing import Signer
    from kairos_core.trust.signed_orders import ROLE

    client = ApiClient(api)
    if network_id:
        checked_network(client, network_id)
    peer = node
    if signer := Signer.find(client, "set a role"):
        subject = signer.subject(node)
        if other := signer.other_cluster(subject):
            raise ControlError(other_cluster_message(node, other))
        peer = subject["peer"]
        if wish != "auto" and Role(wish).is_master:
            _refuse_second_master(client, peer)  # the agent refuses too, but only after the order has taken effect
    removal = find_removal(client, peer)
    drain = find_drain(client, _drained_node(removal, wish), ignore_budgets=ignore_budgets)
    if removal and _deletes_node(removal, wish):
        _check_and_plan(client, api, removal, wish, drain.plan())
        confirm_on_terminal(f"Set the role of {node} to {wish}?", yes=yes or dry_run)
    if removal and wish != "auto" and Role(wish).is_master and not removal["is_master"]:
        check_new_master(api, removal["peer"], node)
    if removal and wish == Role.HA and not removal["is_master"] and removal["other_etcd_members"] == 1:
        _warn_of_two_masters(client, removal["peer"])
    if dry_run:
        peer = peer if signer else client.get("machines", node, "removal")["peer"]  # reports an unknown name
        print_result({"peer": peer, "role": wish}, f"{printable(node)}: role would be set to {wish}", as_json=as_json)
        return
    if signer:
        signer.send(signer.sign(ROLE, peer, {"role": "" if wish == "auto" else wish}))
    else:
        peer = client.put({"role": wish}, "roles", node)["peer"]
    text = f"{printable(node)}: role set to {wish}"
    if wish == "auto":
        text = f"The role of {printable(node)} is now chosen automatically."
    print_result({"peer": peer, "role": wish}, text, as_json=as_json)
    if removal and (step := _remaining_step(removal, wish)):
        say(f"{step}. To follow it: kairos status --watch")
    drain.unblock()


def _warn_of_two_masters(client: ApiClient, peer: str) -> None:
    if not has_other_single_master(client.status()["machines"], peer):  # such a cluster refuses the role
        click.echo("Warning: with two masters, the Kubernetes API stops if either one fails. Add a third.", err=True)


def _drained_node(removal: Removal | None, wish: str) -> str:
    """Return the Node that a master drains now, or "". An offline machine is drained only after it returns."""
    if removal and removal["alive"] and (_deletes_node(removal, wish) or removal["is_leaving"]):
        return str(removal["node"])
    return ""


def _deletes_node(removal: Removal, wish: str) -> bool:
    if removal["is_master"]:
        return wish in (Role.NONE, Role.WORKER)
    return wish == Role.NONE and bool(removal["node"])


def _check_and_plan(client: ApiClient, api: str | None, removal: Removal, wish: str, obstacles: Sequence[str]) -> None:
    """Print what a role that deletes the machine's Node does. Raises ControlError if the cluster needs the machine."""
    if refusal := master_refusal(removal, "leave" if wish == Role.NONE else "demote"):
        raise ControlError(refusal)
    lines = [f"For {removal['name']}, the role {wish} will:"]
    if wish == Role.NONE:
        lines += node_lines(client, removal)
        lines.append("  - erase Kubernetes and its data on the machine, which stays in the VPN")
    else:
        lines += node_lines(client, removal, "make its local volumes unavailable until it is a worker")
        lines.append("  - erase Kubernetes on the machine, which then joins as a worker with a new Node")
    click.echo("\n".join(map(printable, (*lines, *obstacles))), err=True)
    if wish == Role.NONE:
        with redirect_stdout(sys.stderr):
            plan_loss_of_node(Loss(api=api, peer=removal["peer"]))
    warn_of_activities(client, [removal["peer"]])


def _remaining_step(removal: Removal, wish: str) -> str:
    """Return what must still happen before a machine has its new role, or ""."""
    if removal["is_leaving"] and wish != Role.NONE:
        return "It has already begun to leave Kubernetes, and finishes that first"
    if not _deletes_node(removal, wish):
        return ""
    return "A master drains it first" if removal["alive"] else "It is offline, so nothing changes until it returns"


def _refuse_second_master(client: ApiClient, peer: str) -> None:
    """Raise ControlError if another node is the only master of the cluster."""
    from kairos_core.cluster.masters.roles import SECOND_MASTER

    status = client.status()
    if status["cluster_id"] and has_other_single_master(status["machines"], peer):
        raise ControlError(SECOND_MASTER)


def has_other_single_master(machines: Sequence[Mapping[str, Any]], peer: str) -> bool:
    """Return True if the cluster has no HA, and its master is not `peer`.

    A machine that is offline or removed keeps its last role, which may be older than a restore or `cluster grow`.
    """
    roles = {each["peer"]: each["role"] for each in machines if each["state"] != "removed"}
    if Role.CLUSTER_INIT in roles.values() or Role.HA in roles.values():
        return False
    return Role.MASTER in roles.values() and roles.get(peer) != Role.MASTER


@role.command("spare")
@click.argument("node", shell_complete=complete_nodes)
@click.option("--undo", is_flag=True, help="Withdraw the permission. A node that is already a master stays one.")
@api_option
def spare(node: str, undo: bool, api: str | None) -> None:
    """Allow NODE to replace a lost master. In a network with an operator key, only these spare nodes can."""
    from kairos_app.cli.signing import Signer
    from kairos_core.trust.signed_orders import LEAD

    signer = Signer.require_operator_key(ApiClient(api), "name a spare")
    peer = signer.subject(node)["peer"]
    if not undo:
        check_new_master(api, peer, node)
    signer.send(signer.sign(LEAD, peer, {"may": not undo}))
    allowed = "not allowed" if undo else "allowed"
    click.echo(f"The node {printable(node)} is {allowed} to replace a lost master.")
