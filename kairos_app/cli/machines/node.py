"""`kairos node`: removes a machine from the cluster and the network, or replaces a dead one."""

from __future__ import annotations

import json
from collections.abc import Iterator

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.bridges.arrivals import ARRIVAL_TIMEOUT
from kairos_app.cli.examples import examples
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.loss_handlers import key_holder_reason, plan_loss, plan_loss_of_node, recover, save_before_loss
from kairos_app.cli.machines.leave import wait_until_left
from kairos_app.cli.machines.removal_checks import (
    Removal,
    belongings,
    check_new_master,
    find_drain,
    find_removal,
    remaining_masters,
    volume_lines,
)
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import print_json, print_result, printable, text_beside_json
from kairos_app.cli.progress import Progress, confirm, ignore_budgets_option, no_wait_option, timeout_option, yes_option
from kairos_app.cli.signing import Signer
from kairos_app.control.refusals import NOT_HEARD_YET
from kairos_core.cluster.removal.leave_requests import LEAVE_REQUEST
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss, Recovery
from kairos_core.trust.signed_orders import ROLE

MASTER_TIMEOUT = 120.0
"""Seconds that a confirmed removal waits for a master. A master is not ready while its API server is slow."""

USUAL_STEP = 45.0
"""Seconds after which a step of the new machine's start is shown with its errors. A normal start has some too."""

_EXAMPLES = examples(
    {
        "kairos node remove node-3 --dry-run": "Show what the removal of a machine would do.",
        "kairos node replace node-3 --with node-7": "Let the blank machine node-7 take over from the dead node-3.",
    }
)


@click.group(cls=CommandGroup, epilog=_EXAMPLES)
def node() -> None:
    """Remove a machine, or replace a dead one."""


node.aliases = {"list": "status"}
node.hints = {"add": "To add a machine, run: kairos deploy USER@HOST"}


@node.command()
@click.argument("name", shell_complete=complete_nodes)
@yes_option()
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing.")
@click.option("--force", is_flag=True, help="Take and copy no backups first, and do not stop for a volume's move.")
@ignore_budgets_option()
@timeout_option("5m", "How long to wait. The removal continues afterwards.", parameter="wait")
@no_wait_option("Return when the removal is requested, and restore no volume.")
@api_option
@json_option
def remove(  # noqa: PLR0913 - one parameter for each option
    name: str,
    *,
    yes: bool,
    dry_run: bool,
    force: bool = False,
    wait: float,
    api: str | None,
    as_json: bool,
    no_wait: bool = False,
    ignore_budgets: bool = False,
) -> None:
    """Remove an online or offline machine.

    NAME is a machine name, a peer id, or the last eight characters of a peer id. The machine is not banned: `kairos
    join` on the machine adds it again. For a stolen machine, use `kairos revoke`. It is safe to run the command again.
    """
    client = ApiClient(api)
    client.catch_up()
    removal = client.get("machines", name, "removal")
    if removal["refusal"]:
        raise ControlError(removal["refusal"])
    drain = find_drain(client, "" if removal["state"] == "removed" else removal["node"], ignore_budgets=ignore_budgets)
    if removal["state"] == "present":
        signer = None if removal["is_me"] else Signer.find(client, "remove a machine")
        if signer and not dry_run:
            signer.require_contact()
        will_save = removal["alive"] and not force
        will_restore = yes and not no_wait and not removal["is_me"]
        loss = Loss(
            api=api, peer=removal["peer"], will_save=will_save, will_restore=will_restore, timeout=wait, name=name
        )
        with text_beside_json(as_json):
            click.echo("\n".join(map(printable, (*_plan(removal), *_losses(client, removal, loss), *drain.plan()))))
            plan_loss(loss)
        warn_of_activities(client, [removal["peer"]])
        if not dry_run:
            confirm(f"Remove {_label(removal)}?", yes=yes)
            if loss.will_save:
                with text_beside_json(as_json):
                    save_before_loss(loss)
            _request(client, signer, removal)
            removal = {**removal, "state": "removing"}
    elif dry_run:
        click.echo(f"The removal of {_label(removal)} is already requested.", err=as_json)
    if not dry_run:
        drain.unblock(wait)
    if no_wait and not dry_run:
        text = f"The removal of {_label(removal)} is requested. To follow it: kairos status --watch"
        print_result(removal, text, as_json=as_json)
        return
    if not dry_run:
        removal = {**removal, **_wait(client, removal, Progress(drain.timeout("wait", wait)))}
    if as_json:
        print_json(removal)
    elif not dry_run:
        click.echo(_outcome(removal))
    if not dry_run and not removal["is_me"]:
        _recover(api, yes=yes, as_json=as_json)


def _recover(api: str | None, *, yes: bool, as_json: bool) -> None:
    if yes or not as_json:  # a program that reads the JSON cannot answer questions
        with text_beside_json(as_json):
            recover(Recovery(api=api, yes=yes))


def _plan(removal: Removal) -> Iterator[str]:
    machine = f"the master {_label(removal)}" if removal["is_master"] else _label(removal)
    state = "" if removal["alive"] else ", which is offline,"
    yield f"The removal of {machine}{state} will:"
    if removal["node"]:
        yield f"  - drain and delete its Kubernetes Node {removal['node']}"
    if removal["is_etcd_member"] and removal["node"]:
        yield "  - remove its etcd member"
    yield from remaining_masters(removal)
    yield "  - release its VPN address, and remove it from the status"
    condition = "" if removal["alive"] else ", if it returns"
    yield f"  - erase Kubernetes, its data and the identity on the machine{condition}"


def _losses(client: ApiClient, removal: Removal, loss: Loss) -> Iterator[str]:
    """Yield the plan's lines about what goes with a machine."""
    yield from belongings(removal)
    effect = "leave its local volumes behind"
    yield from volume_lines(
        client, removal["node"], effect, is_online=removal["alive"], offers_restore=True, will_restore=loss.will_restore
    )
    if not removal["alive"]:
        yield from _keys_on_disk(loss)


def _keys_on_disk(loss: Loss) -> Iterator[str]:
    """Yield the plan's line about an offline machine, which cannot erase its own keys."""
    if reason := key_holder_reason(loss):
        yield f"It {reason}, so its disk may have the cluster's keys. Erase that disk before you give it away."


def _request(client: ApiClient, signer: Signer | None, removal: Removal) -> None:
    peer = removal["peer"]
    # The masters may have changed during the confirmation, and a signed order takes effect without a check.
    progress = Progress(MASTER_TIMEOUT)
    while (latest := client.get("machines", peer, "removal"))["refusal"]:
        if latest["has_ready_master"] or progress.is_over:
            raise ControlError(latest["refusal"])
        progress.report("Waiting until a master is ready again")
        progress.pause()
    if signer is None:
        client.post({}, "machines", peer, "leave")
        return
    signer.send(signer.sign(ROLE, peer, {**LEAVE_REQUEST, "node": removal["node"]}))


def _wait(client: ApiClient, removal: Removal, progress: Progress) -> Removal:
    """Report the progress until the machine is removed, and return the final state. Raises ControlError."""
    if removal["is_me"]:
        wait_until_left(client, progress)
        return {"state": "removed"}
    while (latest := client.get("machines", removal["peer"], "removal"))["state"] != "removed":
        if latest["state"] == "present":
            raise ControlError(f"the removal of {_label(removal)} was cancelled by a role change. See: kairos status")
        if progress.is_over:
            raise ControlError(
                f"{_label(removal)} is not removed yet: {latest['message']}. The removal continues. To follow it, run "
                "this command again"
            )
        progress.report(f"{_label(removal)}: {latest['message']}")
        progress.pause()
    return {key: latest[key] for key in ("state", "message")}


def _outcome(removal: Removal) -> str:
    name = _label(removal)
    on_return = "" if removal["alive"] else " If it returns, it leaves the network by itself."
    return f"{name} is removed.{on_return} To add it again, run on {name}: sudo kairos join"


@node.command()
@click.argument("name", shell_complete=complete_nodes)
@click.option("--with", "successor", default="", metavar="MACHINE", help="The new machine.  [default: the namesake]")
@yes_option()
@click.option("--dry-run", is_flag=True, help="Show the plan, and change nothing.")
@ignore_budgets_option()
@timeout_option("10m", "How long to wait. The replacement continues afterwards.", parameter="wait")
@no_wait_option("Return when the replacement is requested, and restore no volume.")
@api_option
@json_option
def replace(  # noqa: PLR0913 - one parameter for each option
    name: str,
    *,
    successor: str,
    yes: bool,
    dry_run: bool,
    wait: float,
    api: str | None,
    as_json: bool,
    no_wait: bool = False,
    ignore_budgets: bool = False,
) -> None:
    """Let a blank machine take over from a dead one.

    The new machine gets the name, the Node's name, labels and taints, the VPN address and the guests of the offline
    machine NAME. It must be online, and may have joined the cluster. It is safe to run the command again.
    """
    client = ApiClient(api)
    client.catch_up()
    plan = _read_replacement(client, name, successor)
    drain = find_drain(client, *_drained_nodes(plan), ignore_budgets=ignore_budgets)
    if plan["state"] == "present":
        signer = Signer.find(client, "replace a machine")
        if plan["takes_master_role"]:
            check_new_master(api, plan["successor"], plan["successor_name"])
        loss = Loss(
            api=api,
            peer=plan["peer"],
            successor=plan["successor"],
            is_in_place=plan["is_in_place"],
            will_restore=yes and not no_wait,
        )
        with text_beside_json(as_json):
            lines = _replacement_plan(client, plan, will_restore=loss.will_restore)
            click.echo("\n".join(map(printable, (*lines, *_keys_on_disk(loss), *drain.plan()))))
            plan_loss(loss)
            if plan["successor_node"] and not plan["is_in_place"]:
                plan_loss_of_node(Loss(api=api, peer=plan["successor"], will_restore=loss.will_restore))
        warn_of_activities(client, [plan["peer"], plan["successor"]])
        if not dry_run:
            confirm(f"Replace {_label(plan)}?", yes=yes)
            _request_replacement(client, signer, plan)
            plan = {**plan, "state": "replacing"}
    elif dry_run:
        click.echo(f"The replacement of {_label(plan)} is already requested.", err=as_json)
    if not dry_run:
        drain.unblock(wait)
    if no_wait and not dry_run:
        text = f"The replacement of {_label(plan)} is requested. To follow it: kairos node replace {plan['peer'][-8:]}"
        print_result(plan, text, as_json=as_json)
        return
    if not dry_run:
        plan = {**plan, **_wait_until_replaced(client, plan, Progress(drain.timeout("wait", wait)))}
    if as_json:
        print_json(plan)
    elif not dry_run:
        click.echo(f"{_label(plan)} is replaced, and is ready.")
    if not dry_run:
        _recover(api, yes=yes, as_json=as_json)


def _read_replacement(client: ApiClient, name: str, successor: str) -> Removal:
    """Return the agent's plan. A new bridge, as in a pipeline, needs some seconds to know that a machine is offline."""
    progress = Progress(ARRIVAL_TIMEOUT)
    while True:
        try:
            plan: Removal = json.loads(client.text("machines", name, "replacement", query={"with": successor}))
        except ControlError as error:
            if NOT_HEARD_YET not in str(error) or progress.is_over:
                raise
        else:
            return plan
        progress.report("Waiting to see whether the old machine answers")
        progress.pause()


def _drained_nodes(plan: Removal) -> Iterator[str]:
    """Yield the Nodes that a replacement still has to drain: that of the dead machine, and the successor's own."""
    own = plan["successor_node"]
    if plan["state"] == "replaced" or own == plan["request"]["node"]:  # the successor has taken the name
        return
    yield plan["request"]["node"]
    if not plan["is_in_place"]:
        yield own


def _replacement_plan(client: ApiClient, plan: Removal, *, will_restore: bool) -> Iterator[str]:
    request = plan["request"]
    own = plan["successor_node"]
    new = f"{plan['successor_name']} ({plan['successor'][-8:]})"
    yield f"{_label(plan)} ({plan['peer'][-8:]}) is offline. The machine {new} will:"
    and_role = ", and its place as a master" if plan["takes_master_role"] else ""
    yield f"  - take its name{and_role}"
    if plan["is_in_place"]:
        yield f"  - keep its own Node {own} and its VPN address, because it is the only master"
        if request["node"] not in ("", own):
            yield f"  - lack the labels and taints of the Node {request['node']}. Set yours again with kubectl"
    else:
        if own:
            yield f"  - have its own Node {own} drained and deleted, and erase its Kubernetes data"
            yield from volume_lines(
                client,
                own,
                "leave its own local volumes behind",
                is_online=True,
                offers_restore=True,
                will_restore=will_restore,
            )
        if request["node"]:
            yield f"  - join as the Node {request['node']}, with that Node's labels and taints"
            effect = "lack the data of that Node's local volumes"
            yield from volume_lines(
                client, request["node"], effect, is_online=False, offers_restore=True, will_restore=will_restore
            )
        if request["address"]:
            yield f"  - take the VPN address {request['address']}, unless its configuration sets another"
    if guests := plan["guests"]:
        yield f"  - take over these guests, which need a new file from `kairos vpn peer show`: {', '.join(guests)}"
    yield f"Any member can take a name. Check that `kairos uuid` on the new machine ends in {plan['successor'][-8:]}."
    yield "If the old machine returns, it erases Kubernetes, its data and its identity, and leaves the network."
    if paths := (find_removal(client, plan["peer"]) or {}).get("set_aside"):
        yield f"That includes the control plane data that was set aside on it: {', '.join(paths)}"


def _request_replacement(client: ApiClient, signer: Signer | None, plan: Removal) -> None:
    peer = plan["peer"]
    successor = {"with": plan["successor"]}
    if signer is None:
        client.post(successor, "machines", peer, "replacement")
        return
    # The machine may have returned during the confirmation, and a signed order takes effect without a check.
    plan = json.loads(client.text("machines", peer, "replacement", query=successor))
    if plan["state"] == "present":
        signer.send(signer.sign(ROLE, peer, plan["request"]))


def _wait_until_replaced(client: ApiClient, plan: Removal, progress: Progress) -> Removal:
    from kairos_sdk.engine.start_progress import start_step

    step = ""
    usual = Progress(USUAL_STEP)
    while (latest := client.get("machines", plan["peer"], "replacement"))["state"] != "replaced":
        if latest["state"] == "present" or progress.is_over:
            raise ControlError(
                f"{_label(plan)} is not replaced yet: {printable(latest['message']) or 'the request was withdrawn'}. "
                f"To continue, run: kairos node replace {plan['peer'][-8:]}"
            )
        if start_step(latest["message"]) != step:
            step = start_step(latest["message"])
            usual = Progress(USUAL_STEP)
        progress.report(f"{_label(plan)}: {printable(latest['message'] if usual.is_over else step)}")
        progress.pause()
    return {key: latest[key] for key in ("state", "message")}


def _label(removal: Removal) -> str:
    return printable(removal["name"] or removal["peer"][-8:])
