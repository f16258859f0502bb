"""`kairos operator`: creates, shows and recovers the operator key, lists signed orders, and replaces the key."""

from __future__ import annotations

import secrets
import sys
from pathlib import Path
from typing import Any

import click

from kairos_app.api.client import ApiClient, Contact
from kairos_app.api.clusters import selected_name
from kairos_app.cli.diagnosis.status_text import machine_names
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.operator_key import (
    SEED_BYTES,
    advise,
    announce_key,
    ensure_key,
    key_files,
    parse_phrase,
    read_keys,
    read_phrase,
    replace_key,
    save_key,
)
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json, print_result
from kairos_app.cli.progress import yes_option
from kairos_app.cli.security import key_replacement
from kairos_app.cli.security.added_key import adopt_token_orders
from kairos_app.cli.security.rotate import CONFIRMATION_TIME, secret_no_wait_option, secret_timeout_option
from kairos_app.cli.signing import read_book, too_old_for_token
from kairos_app.health.operator_keys import ADDING_A_KEY
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ConfigError, ControlError
from kairos_core.trust.order_authors import Author, author_of
from kairos_core.trust.signed_orders import AUTHOR, Order

NEXT_STEP = """\
The machines still obey the former key. To end that:
1. Remove the SSH access of whoever has that key, on every machine.
2. Name all machines, as for kairos deploy: kairos operator adopt{select} USER@HOST...
   It ends with a list of what is left to do. For machines without SSH, see: kairos operator adopt --help"""


@click.group(cls=CommandGroup)
def operator() -> None:
    """Create, show or recover the operator key."""


@operator.command()
@click.option("--replace", is_flag=True, help="Make a new key, and keep the present one for the earlier backups.")
@json_option
def create(as_json: bool = False, *, replace: bool = False) -> None:
    """Create the operator key if there is none. Prints the configuration that adds it to an existing network.

    If the key is lost or stolen, or an administrator leaves, add --replace, and follow the steps that it prints.
    """
    if replace:
        seed = secrets.token_bytes(SEED_BYTES)
        file, kept = replace_key(seed)
        announce_key(f"Created the new operator key {file}.{_where_kept(kept)}", seed)
        key = Identity(seed)
    else:
        is_old = bool(read_keys(with_former=False))
        key = ensure_key()
        if is_old:
            advise("This is not a new key. To replace it, run: kairos operator create --replace")
    print_result({"p2p": {"operator": str(key.peer_id)}}, f"p2p:\n  operator: {key.peer_id}", as_json=as_json)
    if replace:
        advise(NEXT_STEP.format(select=f" --cluster {name}" if (name := selected_name()) else ""))
    else:
        advise(f"To give this key to a running cluster, follow {ADDING_A_KEY}.")


def _where_kept(file: Path | None) -> str:
    return f" Keep the former key, {file}, because it opens the earlier backups." if file else ""


@operator.command()
@json_option
def show(as_json: bool = False) -> None:
    """Print the public operator key and the path of the key file."""
    keys = read_keys()
    if not keys:
        raise ConfigError(
            f"there is no operator key at {key_files()[0]}. Create one with `kairos operator create`, or restore "
            "yours with `kairos operator recover`."
        )
    rows = [{"key": str(key.peer_id), "file": str(file)} for file, key in keys.items()]
    print_result(rows, "\n".join(f"{row['key']}  {row['file']}" for row in rows), as_json=as_json)


@operator.command()
@click.option("--replace", is_flag=True, help="Take the place of the present key, and keep that for earlier backups.")
def recover(*, replace: bool = False) -> None:
    """Restore the operator key from its recovery phrase. Prompts for it, or reads it from standard input."""
    if sys.stdin.isatty():
        phrase = click.prompt("Recovery phrase", hide_input=True, err=True)
    else:
        phrase = read_phrase(sys.stdin.buffer)
    seed = parse_phrase(phrase)
    file, kept = replace_key(seed) if replace else (save_key(seed), None)
    click.echo(f"{Identity(seed).peer_id}  {file}")
    if kept:
        click.echo(_where_kept(kept).lstrip(), err=True)


@operator.command()
@api_option
@json_option
def orders(api: str | None, as_json: bool = False) -> None:
    """List the signed orders that are in effect in the network, and who claims to have given them."""
    client = ApiClient(api)
    if client.catch_up() is Contact.NONE:
        click.echo("Warning: no machine of the cluster answers, so this list may be incomplete.", err=True)
    book = read_book(client)
    if book is None:
        raise ControlError(too_old_for_token(["this machine"]))
    listed = sorted((order for order in book if order.kind != AUTHOR), key=lambda order: (order.kind, order.subject))
    rows = [_order_row(order, author_of(order, book)) for order in listed]
    if as_json:
        print_json(rows)
        return
    names = machine_names(client.get("machines"))
    named = [row | {"subject": names.get(row["subject"], row["subject"])} for row in rows]
    click.echo(format_columns(("KIND", "SUBJECT", "SERIAL", "AUTHOR", "DATE"), [list(row.values()) for row in named]))


def _order_row(order: Order, author: Author | None) -> dict[str, Any]:
    return {
        "kind": order.kind,
        "subject": order.subject,
        "serial": order.serial,
        "author": author.name if author else None,
        "date": author.date if author else None,
    }


@operator.command()
@click.argument("hosts", nargs=-1, metavar="[[USER@]HOST...]")
@click.option(
    "--without",
    multiple=True,
    metavar="NODE",
    shell_complete=complete_nodes,
    help="Do not give this machine the new secret.",
)
@yes_option()
@secret_timeout_option
@secret_no_wait_option
@api_option
def adopt(  # noqa: PLR0913 - one for each option
    without: tuple[str, ...],
    yes: bool,
    api: str | None,
    *,
    timeout: float = CONFIRMATION_TIME,
    no_wait: bool = False,
    hosts: tuple[str, ...] = (),
) -> None:
    """Move the cluster to the key from `kairos operator create --replace`.

    Name all machines, as for `kairos deploy`. The command sets the key on each over SSH, and restarts its agent. It
    signs the former key's orders again, rotates the network secret, and seals the applied settings and the outside copy
    for the new key. Then it lists what the holder of the former key still has. Kubernetes keeps running, and it is safe
    to run the command again.

    Without HOST, first set p2p.operator on each machine yourself, and give --api the agent of a master that you trust.

    If the network had no operator key before, name no HOST. The key then takes over what the token has signed.
    """
    options = key_replacement.Options(without=without, yes=yes, timeout=0 if no_wait else timeout)
    if not (hosts or without) and adopt_token_orders(api, yes=yes):
        return
    if hosts:
        key_replacement.adopt_over_ssh(hosts, api, options)
    else:
        key_replacement.adopt_through(ApiClient(api), options)
    key_replacement.finish(api)
