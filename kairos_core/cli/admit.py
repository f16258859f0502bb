"""`kairos admit` lets in machines that wait at the door."""

from __future__ import annotations

from collections.abc import Sequence

import click

from kairos_core.api.client import ApiClient
from kairos_core.cli.options import api_option
from kairos_core.cli.output import format_columns
from kairos_core.cli.rotate import Row, await_secret, find_row, labels
from kairos_core.cli.signing import Signer
from kairos_core.errors import ControlError
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import can_seal_to

CAUTION = (
    "Anybody with a copy of the file can knock under any name. Compare the peer id with `kairos uuid` on the machine."
)


@click.command()
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.option("--yes", is_flag=True, help="Do not ask.")
@api_option
def admit(nodes: tuple[str, ...], yes: bool, api: str | None) -> None:
    """Let in machines that wait at the door; without NODE, list them.

    NODE is a name, the last eight characters of a peer id, or a whole peer id. With the last, the machine may be off.
    """
    client = ApiClient(api)
    state = client.get("members")
    waiting = _waiting(state)
    if not nodes:
        click.echo(_table(waiting) if waiting else "No machine waits at this agent's door.")
        return
    signer = Signer.require(client, "admit a machine")
    eras = signer.current_eras()
    if not eras.lineage.heads and not state["needs_approval"]:
        raise ControlError(
            "this agent knows of no rotation, so every machine with the file is a member already. If one is missing, "
            "run there: kairos doctor"
        )
    rows = [_choose(signer, waiting, node) for node in nodes]
    if not yes and any(row["peer"] not in nodes for row in rows):
        click.echo(f"{_table(rows)}\n{CAUTION}", err=True)
        if not click.confirm("Admit?", default=False, err=True):
            raise ControlError("nothing was changed. To admit without being asked, give the whole peer id, or --yes.")
    signer.send(*eras.admit(PeerId.parse(row["peer"]) for row in rows))
    click.echo(f"Admitted: {labels(rows)}. To take that back: kairos revoke NODE")
    late = await_secret(client, [row for row in rows if row in waiting])
    if late := [row for row in rows if row in late or row not in waiting]:
        click.echo(f"Not seen inside yet: {labels(late)}. Each gets the secret when it reaches a member.")


def _waiting(state: Row) -> list[Row]:
    """Return the machines at an agent's door, and the agent's own if it waits."""
    own = (row for row in state["members"] if state["is_waiting"] and row["peer"] == state["me"])
    return [*state["visitors"], *({**row, "address": "this machine"} for row in own if not row["is_bridge"])]


def _choose(signer: Signer, waiting: Sequence[Row], node: str) -> Row:
    try:
        unseen: Row = {"peer": str(PeerId.parse(node)), "name": "", "address": ""}
        row = next((row for row in waiting if row["peer"] == node), unseen)
    except ValueError:
        row = find_row(waiting, node, "waits at this agent's door")
    peer = PeerId.parse(row["peer"])
    if peer in signer.book.revoked:
        raise ControlError(
            f"{labels([row])} is revoked, and that is final. If you have the machine back, install it anew: it then "
            "knocks with a new identity"
        )
    if not can_seal_to(peer):
        raise ControlError(f"{peer} is no machine's key. On the machine, its peer id is printed by: kairos uuid")
    return row


def _table(rows: Sequence[Row]) -> str:
    return format_columns(("NAME", "PEER", "FROM"), [[row["name"], row["peer"], row["address"]] for row in rows])
