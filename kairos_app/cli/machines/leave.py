"""`kairos leave` removes this machine from the network; `kairos join` allows it to rejoin."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import HungAgentError
from kairos_app.api.retries import without_retries
from kairos_app.cli.activities import warn_of_activities
from kairos_app.cli.loss_handlers import plan_loss, save_before_loss, warn_of_losses
from kairos_app.cli.machines.removal_checks import (
    Removal,
    belongings,
    confirm_on_terminal,
    find_drain,
    find_removal,
    master_refusal,
    node_lines,
    warn_of_erasure,
)
from kairos_app.cli.options import api_option, json_option, state_option
from kairos_app.cli.output import print_result, printable, text_beside_json
from kairos_app.cli.progress import Progress, ignore_budgets_option, no_wait_option, timeout_option, yes_option
from kairos_core.errors import ControlError
from kairos_core.interfaces.loss import Loss


@click.command()
@click.option("--force", is_flag=True, help="Leave immediately, without a drain, even if the cluster then stops.")
@ignore_budgets_option()
@yes_option()
@timeout_option("5m", "How long to wait. The removal continues afterwards.")
@no_wait_option("Return when the removal is requested.")
@api_option
@json_option
def leave(  # noqa: PLR0913 - one parameter for each option
    force: bool,
    timeout: float,
    api: str | None,
    as_json: bool,
    no_wait: bool = False,
    *,
    yes: bool = False,
    ignore_budgets: bool = False,
) -> None:
    """Remove this machine from the cluster and the network.

    A master drains and deletes the node, and removes its datastore member. Then Kubernetes and its data are deleted
    from this machine, its address and other ledger entries are released, and its identity is erased. The machine stays
    out of the network, even after a reboot, until you run `kairos join`.
    """
    client = ApiClient(api)
    drain = None
    with text_beside_json(as_json):
        if force:
            with suppress(ControlError):  # an agent that cannot report its status may still be able to leave
                _warn(client, api)
            confirm_on_terminal("Erase Kubernetes, its data and the identity on this machine now?", yes=yes)
        else:
            loss = Loss(api=api, peer=client.status()["me"]["peer"], will_save=True, timeout=timeout)
            removal = _checked_removal(client, loss.peer)
            drain = find_drain(client, removal["node"] if removal else "", ignore_budgets=ignore_budgets)
            _print_plan(client, loss, removal, drain.plan())
            confirm_on_terminal("Remove this machine?", yes=yes)
            save_before_loss(loss)
    answer = client.post({"force": force}, "leave")
    if drain is not None:
        drain.unblock(timeout)
        timeout = drain.timeout("timeout", timeout)
    if no_wait:
        text = "This machine is leaving the network. To follow it: kairos status --watch"
    else:
        wait_until_left(client, Progress(timeout))
        text = "This machine has left the network. To remove the agent: kairos uninstall. To rejoin: kairos join"
    print_result(answer, text, as_json=as_json)


def _warn(client: ApiClient, api: str | None) -> None:
    peer = client.status()["me"]["peer"]
    warn_of_losses(api, peer)
    warn_of_erasure(client, find_removal(client, peer))


def _checked_removal(client: ApiClient, peer: str) -> Removal | None:
    """Return the plan of the removal. Raises ControlError if the cluster would stop without this machine."""
    removal = find_removal(client, peer)
    if refusal := master_refusal(removal, "leave"):
        raise ControlError(f"{refusal}. To leave anyway, and stop the cluster: kairos leave --force")
    return removal


def _print_plan(client: ApiClient, loss: Loss, removal: Removal | None, obstacles: Sequence[str]) -> None:
    lines = (
        "The removal of this machine will:",
        *(node_lines(client, removal) if removal else ()),
        *(belongings(removal) if removal else ()),
        "  - erase Kubernetes, its data and the identity on the machine",
        *obstacles,
    )
    click.echo("\n".join(map(printable, lines)), err=True)
    plan_loss(loss)
    warn_of_activities(client, [loss.peer])


def wait_until_left(client: ApiClient, progress: Progress) -> None:
    """Print the agent's progress in leaving the network, until the agent has exited. Raises ControlError."""
    peer = ""
    while True:
        try:
            with without_retries():
                status = client.status()
        except HungAgentError:
            if progress.is_over:
                raise
            continue
        except ControlError:
            if not _has_identity(peer):
                return
            message = "its agent has stopped, and must run again to finish"
        else:
            peer = status["me"]["peer"]
            message = printable(status["me"]["message"])
        if progress.is_over:
            raise ControlError(
                f"this machine is not removed yet: {message}. The removal continues; watch it: kairos status --watch"
            )
        progress.report(message)
        progress.pause()


def _has_identity(peer: str) -> bool:
    """Return True if this machine still has that identity. An agent that exits may have been killed."""
    from kairos_core.agent.state_directory import DEFAULT_STATE, has_left
    from kairos_core.crypto.identity import Identity

    with suppress(OSError, ValueError):
        seed = (DEFAULT_STATE / "identity").read_bytes()
        return not has_left(DEFAULT_STATE) and len(seed) == 32 and str(Identity(seed).peer_id) == peer
    return False


@click.command()
@state_option
def join(state: Path) -> None:
    """Let this machine rejoin the network after `kairos leave`.

    It joins as a new node, with its current configuration. A copy of a disk instead takes the place of its original,
    if that is off.
    """
    from kairos_core.agent.held_copy import CopyMark
    from kairos_core.agent.state_directory import come_back

    if CopyMark(state).remove():
        click.echo("This machine takes the place of the original, unless that answers. Watch it: kairos status --watch")
        return
    if not come_back(state):
        raise ControlError(
            f"this machine has not left its network, so it does not need to rejoin (no marker file in {state}). See: "
            "kairos status"
        )
    click.echo("This machine can rejoin the network. If its agent is not running, run: kairos start")
