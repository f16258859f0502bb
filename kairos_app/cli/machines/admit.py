"""`kairos admit`: approves machines that are waiting to join the network."""

from __future__ import annotations

from collections.abc import Sequence

import click

from kairos_app.api.client import ApiClient, Contact
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import for_selected_cluster, format_columns, print_json
from kairos_app.cli.progress import confirm, yes_option
from kairos_app.cli.security.rotate import (
    CONFIRMATION_TIME,
    Row,
    await_secret,
    find_row,
    labels,
    secret_no_wait_option,
    secret_timeout_option,
)
from kairos_app.cli.signing import Signer
from kairos_core.errors import ControlError
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import can_seal_to

CAUTION = "Anyone with the token can ask to join under any name. Compare the peer id with `kairos uuid` on the machine."


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@yes_option()
@secret_timeout_option
@secret_no_wait_option
@api_option
@json_option
def admit(  # noqa: PLR0913 - one parameter for each option
    nodes: tuple[str, ...],
    yes: bool,
    api: str | None,
    as_json: bool = False,
    *,
    timeout: float = CONFIRMATION_TIME,
    no_wait: bool = False,
) -> None:
    """List or approve the machines that wait to join.

    NODE is a machine name, a peer id, or the last eight characters of a peer id. With a full peer id, you can approve a
    machine that is offline.
    """
    client = ApiClient(api)
    if nodes:
        client.catch_up()
    state = client.get("members")
    waiting = _waiting(state)
    if not nodes:
        if as_json:
            print_json([{key: row[key] for key in ("name", "peer", "address")} for row in waiting])
        else:
            click.echo(_table(waiting) if waiting else "No machine is pending approval at this agent.")
        return
    signer = Signer.require_operator_key(client, "admit a machine")
    eras = signer.current_eras()
    if not eras.lineage.heads and not state["needs_approval"]:
        raise ControlError(
            "the network secret has never been rotated, so machines need no approval: every machine with the "
            "cloud-config is already a member. If a machine is missing, run on that machine: kairos doctor"
        )
    rows = [_choose(signer, waiting, node) for node in nodes]
    if not yes and any(row["peer"] not in nodes for row in rows):
        click.echo(f"{_table(rows)}\n{CAUTION}", err=True)
        confirm("Admit?", yes=yes, advice="To skip the confirmation, give the full peer id or use --yes.")
    signer.send(*eras.admit(PeerId.parse(row["peer"]) for row in rows))
    click.echo(for_selected_cluster(f"Admitted: {labels(rows)}. To undo this: kairos revoke NODE"), err=as_json)
    if signer.contact is Contact.NONE:
        click.echo("Until a machine has joined, only this computer has the approval. Keep it running.", err=True)
    late = await_secret(client, [row for row in rows if row in waiting], 0 if no_wait else timeout)
    late = [row for row in rows if row in late or row not in waiting]
    if as_json:
        print_json([{"name": row["name"], "peer": row["peer"], "has_joined": row not in late} for row in rows])
    elif late:
        click.echo(
            f"Not joined yet: {labels(late)}. Each of these machines receives the network secret when it connects to "
            "a member."
        )


def _waiting(state: Row) -> list[Row]:
    """Return the machines that this agent sees waiting for approval. The agent's own machine can be one of them."""
    own = (row for row in state["members"] if state["is_waiting"] and row["peer"] == state["me"])
    return [*state["visitors"], *({**row, "address": "this machine"} for row in own if not row["is_bridge"])]


def _choose(signer: Signer, waiting: Sequence[Row], node: str) -> Row:
    try:
        unseen: Row = {"peer": str(PeerId.parse(node)), "name": "", "address": ""}
        row = next((row for row in waiting if row["peer"] == node), unseen)
    except ValueError:
        row = find_row(waiting, node, "is pending approval at this agent")
    peer = PeerId.parse(row["peer"])
    if peer in signer.book.revoked:
        raise ControlError(
            f"the machine {labels([row])} is permanently revoked. To use the machine again, reinstall it, so that it "
            "asks to join with a new identity"
        )
    if not can_seal_to(peer):
        raise ControlError(
            f"{peer} is not a valid peer id of a machine. To print the id, run on that machine: kairos uuid"
        )
    return row


def _table(rows: Sequence[Row]) -> str:
    return format_columns(("NAME", "PEER", "FROM"), [[row["name"], row["peer"], row["address"]] for row in rows])
