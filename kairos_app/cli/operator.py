"""`kairos operator`: creates, shows and recovers the operator key, lists signed orders, and replaces a lost key."""

from __future__ import annotations

import sys
import time
from dataclasses import replace

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.operator_key import ensure_key, key_files, parse_phrase, read_keys, read_phrase, save_key
from kairos_app.cli.options import api_option, complete_nodes, json_option
from kairos_app.cli.output import format_columns, print_json, print_result, printable
from kairos_app.cli.progress import confirm, yes_option
from kairos_app.cli.rotate import (
    CONFIRMATION_TIME,
    find_members,
    plan_rotation,
    rotate,
    secret_no_wait_option,
    secret_timeout_option,
)
from kairos_app.cli.signing import Signer, read_book
from kairos_app.cli.status_text import machine_names
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ConfigError, ControlError
from kairos_core.model import PeerId
from kairos_core.trust.secret_versions import has_inherited_secret, orders_to_adopt
from kairos_core.trust.signed_orders import sign_order


@click.group(cls=CommandGroup)
def operator() -> None:
    """Create, show or recover the operator key."""


@operator.command()
@json_option
def create(as_json: bool = False) -> None:
    """Create the operator key if there is none. Prints the configuration that adds it to an existing network."""
    key = str(ensure_key().peer_id)
    print_result({"p2p": {"operator": key}}, f"p2p:\n  operator: {key}", as_json=as_json)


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
def recover() -> None:
    """Restore the operator key from its recovery phrase. Prompts for it, or reads it from standard input."""
    if sys.stdin.isatty():
        phrase = click.prompt("Recovery phrase", hide_input=True, err=True)
    else:
        phrase = read_phrase(sys.stdin.buffer)
    seed = parse_phrase(phrase)
    click.echo(f"{Identity(seed).peer_id}  {save_key(seed)}")


@operator.command()
@api_option
@json_option
def orders(api: str | None, as_json: bool = False) -> None:
    """List the signed orders that are in effect in the network."""
    client = ApiClient(api)
    book = read_book(client)
    if book is None:
        raise ControlError(
            "this network has no operator key, so there are no orders signed with such a key to list. See: kairos "
            "operator create"
        )
    rows = sorted((order.kind, order.subject, order.serial) for order in book)
    if as_json:
        print_json([{"kind": kind, "subject": subject, "serial": serial} for kind, subject, serial in rows])
        return
    names = machine_names(client.get("machines"))
    named = [(kind, names.get(subject, subject), serial) for kind, subject, serial in rows]
    click.echo(format_columns(("KIND", "SUBJECT", "SERIAL"), named))


@operator.command()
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
def adopt(
    without: tuple[str, ...], yes: bool, api: str | None, *, timeout: float = CONFIRMATION_TIME, no_wait: bool = False
) -> None:
    """Replace a lost operator key: sign its orders again with a new key.

    First run `kairos operator create`, add its output to the cloud-config of every machine, and restart the agents,
    masters first. Then run this command against the agent of a master that you trust. If the former key ever rotated
    the network secret, the secret is rotated again. Revoked machines stay revoked, and the cluster keeps running.
    """
    signer = Signer.require(ApiClient(api), "adopt the orders of a former key")
    inherited = orders_to_adopt(signer.book)
    rotates = bool(without) or has_inherited_secret(signer.book)
    if not inherited and not rotates:
        click.echo(
            "This agent has no orders signed with a previous operator key. If you are connected to `kairos bridge`, "
            "use --api to connect to a master's agent instead."
        )
        return
    left_out = {PeerId.parse(row["peer"]) for row in find_members(signer.client, without)}
    plan = plan_rotation(signer, left_out) if rotates else None
    click.echo(
        f"The new operator key will sign the {len(inherited)} order(s) below again (previous key: "
        f"{', '.join(key.short for key in signer.book.former)}):"
    )
    for line in sorted(f"{order.kind} {order.subject} {dict(order.body)}" for order in inherited):
        click.echo(f"  {printable(line)}")
    for line in plan.lines if plan else ():
        click.echo(line)
    confirm("Are these orders and machines yours?", yes=yes, advice="To exclude a machine, add: --without NODE")
    latest = int(time.time() * 1000)  # a stolen key may have signed a serial that no later order could exceed
    copies = (replace(order, serial=min(order.serial, latest)) for order in inherited)
    signer.send(*(sign_order(order, signer.key, signer.network) for order in copies))
    if plan is not None:
        rotate(signer, plan, 0 if no_wait else timeout)
    click.echo("The orders of the previous operator key are now signed with the new operator key.")
