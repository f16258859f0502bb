"""The command `kairos rollout`."""

from __future__ import annotations

import time
from dataclasses import asdict, replace
from typing import Any

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json
from kairos_app.cli.progress import ignore_budgets_option
from kairos_core.version import release_order
from kairos_fleet.client.rollouts import (
    PRIORITY,
    Options,
    RolloutClient,
    rollout_options,
    rollout_timeout_option,
    waiting_options,
)
from kairos_fleet.client.supported_versions import refuse_old_undo
from kairos_fleet.definition.record import KUBERNETES, SETTINGS
from kairos_fleet.recovery.restore import undo_by_restore
from kairos_fleet.rollout.activities import KIND as ROLLOUT
from kairos_fleet.rollout.order import Mode, Order, key_of
from kairos_fleet.rollout.summary import Status, Summary, halt_advice, pending_advice, step_name
from kairos_sdk.errors import OperationError
from kairos_sdk.text import format_age
lazy from kairos_fleet.cli.undo_settings import undo_settings

_OPEN = (Status.RUNNING, Status.PAUSED, Status.HALTED)

_KINDS = ("kubernetes", "agent", "settings", "restart")
_KIND_HELP = (
    "KIND selects the last rollout of one kind: kubernetes (kairos upgrade kubernetes), agent (kairos upgrade agent), "
    "settings (kairos apply) or restart (kairos restart). Default: the newest rollout that has not ended, or else the "
    "last rollout."
)

_kind_argument = click.argument(
    "kind", required=False, shell_complete=lambda _, __, text: [each for each in _KINDS if each.startswith(text)]
)


@click.group("rollout", cls=CommandGroup, epilog=_KIND_HELP)
def group() -> None:
    """Show, pause, resume, abort or undo a rollout."""


@group.command(epilog=_KIND_HELP)
@_kind_argument
@click.option("--watch", "-w", is_flag=True, help="Show the progress until the rollout has ended.")
@rollout_timeout_option
@api_option
@json_option
def status(kind: str | None, watch: bool, api: str | None, as_json: bool, timeout: float | None = None) -> None:
    """Show a rollout, and the step of each machine."""
    if timeout is not None and not watch:
        raise click.UsageError("--timeout requires --watch.")
    client = RolloutClient(ApiClient(api))
    if as_json and not watch:
        print_json([asdict(each) for each in client.summaries() if kind in (None, each.kind)])
        return
    order, summary = _select(client, kind)
    if as_json:
        client.watch_as_json(order, timeout)
        return
    state = "waiting" if summary.pending else summary.status
    click.echo(f"{summary.title} (started {format_age(time.time() - summary.time)}): {state}")
    if watch:
        client.watch(order, timeout)
        return
    if summary.message:
        click.echo(summary.message)
    if summary.status is Status.HALTED:
        click.echo(halt_advice(summary))
    if summary.pending and order.mode is Mode.RUNNING:
        click.echo(pending_advice(summary))
    if summary.skip_command:
        click.echo(f"If it stays offline, go on without it: {summary.skip_command}")
    rows = [(row["name"], step_name(order, row["step"]), row["reason"]) for row in summary.machines]
    click.echo(format_columns(("MACHINE", "STEP", "REASON"), rows))


@group.command(epilog=_KIND_HELP)
@_kind_argument
@api_option
def pause(kind: str | None, api: str | None) -> None:
    """Stop a rollout after the current turn, until you resume it."""
    _set_mode(RolloutClient(ApiClient(api)), kind, Mode.PAUSED)


@group.command(epilog=_KIND_HELP)
@_kind_argument
@api_option
def abort(kind: str | None, api: str | None) -> None:
    """End a rollout. A machine that has begun its change finishes it, and changed machines stay as they are."""
    _set_mode(RolloutClient(ApiClient(api)), kind, Mode.ABORTED)


@group.command(epilog=_KIND_HELP)
@_kind_argument
@click.option(
    "--skip",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Leave this machine out, also during its turn; may be repeated.",
)
@ignore_budgets_option()
@waiting_options
@api_option
def resume(  # noqa: PLR0913 - one parameter for each option
    kind: str | None,
    skip: tuple[str, ...],
    no_wait: bool,
    api: str | None,
    timeout: float | None = None,
    *,
    ignore_budgets: bool = False,
) -> None:
    """Continue a paused or halted rollout. Machines that have failed try again.

    To continue an aborted rollout, give its KIND.
    """
    client = RolloutClient(ApiClient(api))
    order, summary = _select(client, kind, prefers_pending=True)
    if order.mode is Mode.ABORTED and kind is None:
        raise _aborted(order)
    machines = [client.find(name) for name in skip]
    if order.masters_first and (master := next((each for each in machines if each.is_master), None)):
        raise OperationError(f"the master {master.name} cannot be skipped: no worker may be newer than a master")
    has_failed = summary.status is Status.HALTED or any(row["step"] == "failed" for row in summary.machines)
    skipped = " ".join(dict.fromkeys((*order.skipped.split(), *(key_of(each.peer) for each in machines))))
    absent = [each for each in machines if each.is_master and not each.is_alive]  # its turn must become void
    attempt = order.attempt + (has_failed or order.mode is Mode.ABORTED or bool(absent))
    resumed = replace(order, mode=Mode.RUNNING, attempt=attempt, skipped=skipped)
    if ignore_budgets:
        resumed = replace(resumed, ignore_budgets=True)
    if absent:
        _require_only_workers(client, resumed, summary, absent[0].name)
    planned = [each.peer for each in client.machines() if resumed.is_planned(each.peer)]
    warn_of_activities(client.api, planned, except_kind=ROLLOUT)
    client.amend(resumed, PRIORITY[Mode.RUNNING])
    if not no_wait:
        client.follow(order, timeout)
    elif order.source and order.source == client.api.status()["me"]["peer"]:
        client.await_files(order, timeout)


@group.command(epilog=_KIND_HELP)
@_kind_argument
@ignore_budgets_option()
@rollout_options
@api_option
def undo(kind: str | None, api: str | None, **options: Any) -> None:
    """Take the machines back to what they had before a rollout, in turns.

    After a new minor version of Kubernetes or of etcd, this restores the last backup of the previous one. With an
    external database, it asks you to restore your dump of that. An undo of settings keeps the objects of manifests,
    and a higher p2p.retention.
    """
    client = RolloutClient(ApiClient(api))
    order = upgrade_to_undo_again(client, kind) or _select(client, kind)[0]
    chosen = Options(**options)
    refuse_old_undo(client, order)
    if order.kind == SETTINGS:
        undo_settings(client, order, chosen)
    elif not undo_by_restore(client, order, chosen):
        client.undo(order, chosen)


def upgrade_to_undo_again(client: RolloutClient, kind: str | None) -> Order | None:
    """Return the upgrade that an interrupted undo has left in place, if `kind` selects it.

    That undo has replaced the upgrade's order with one that waits for its restore, and so is no rollout.
    """
    waiting = client.orders().get(KUBERNETES)
    if kind not in (None, KUBERNETES) or waiting is None or not waiting.origin or waiting.previous is None:
        return None
    if any(each.kind == KUBERNETES or (kind is None and each.time > waiting.time) for each in client.summaries()):
        return None
    version = waiting.previous["version"]
    if release_order(version) <= release_order(waiting.target["version"]):
        return None
    return replace(waiting, title=f"Upgrade Kubernetes to {version}", target=waiting.previous, previous=waiting.target)


def _require_only_workers(client: RolloutClient, order: Order, summary: Summary, absent: str) -> None:
    """Raise OperationError if a master still has to change, which it cannot while the master `absent` is offline."""
    done = {row["name"] for row in summary.machines if row["step"] == "done"}
    masters = [each.name for each in client.machines() if each.is_master and order.is_planned(each.peer)]
    if waiting := [name for name in masters if name not in done]:
        options = " ".join(f"--skip {name}" for name in (absent, *waiting))
        raise OperationError(
            f"nothing was changed, because no other master may change while {absent} is offline. Start it. To change "
            f"only the workers: kairos rollout resume {order.kind} {options}"
        )


def _set_mode(client: RolloutClient, kind: str | None, mode: Mode) -> None:
    order, summary = _select(client, kind, prefers_pending=True)
    if summary.status not in _OPEN and not summary.pending and kind is None:
        raise OperationError(f"no rollout is in progress; the last one, '{order.title}', is {summary.status}")
    if order.mode is Mode.ABORTED and mode is Mode.PAUSED:
        raise _aborted(order)
    client.amend(replace(order, mode=mode, has_completed=summary.has_completed), PRIORITY[mode])
    click.echo(f"The rollout '{order.title}' is {mode}. Machines that have begun their change still finish it.")


def _aborted(order: Order) -> OperationError:
    return OperationError(
        f"the rollout '{order.title}' is aborted. To start it again: kairos rollout resume {order.kind}"
    )


def _select(client: RolloutClient, kind: str | None, *, prefers_pending: bool = False) -> tuple[Order, Summary]:
    """A rollout may wait for an offline machine for months. It must not take the place of the last one in an undo."""
    orders = client.orders()
    found = [each for each in client.summaries() if kind in (None, each.kind) and each.kind in orders]
    if not found and kind not in (None, *_KINDS):
        raise OperationError(f"{kind!a} is not a kind of rollout. Use one of: {', '.join(_KINDS)}")
    if not found:
        what = f"rollout of the kind {kind!a}" if kind else "rollout"
        raise OperationError(f"there has been no {what} in this cluster")
    summary = max(found, key=lambda each: (each.status in _OPEN, prefers_pending and bool(each.pending), each.time))
    return orders[summary.kind], summary
