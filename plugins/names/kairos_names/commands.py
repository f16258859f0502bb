"""The command `kairos name`: lists the network's DNS names, and writes DNS records into the ledger."""

from __future__ import annotations

from typing import Any

import click

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.group import CommandGroup
from kairos_app.cli.options import api_option, json_option
from kairos_app.cli.output import format_columns, print_json
from kairos_app.cli.signing import Signer
from kairos_core import ControlError, Member, PeerId
from kairos_names.masters import KIND, with_masters
from kairos_names.patterns import PATTERNS
from kairos_names.zone import DOMAIN, MAX_RECORDS, RECORDS, describe_names, parse_record


@click.group("name", cls=CommandGroup)
def group() -> None:
    """List, add and remove names below .kairos."""


@group.command("list")
@api_option
@json_option
def list_names(api: str | None, as_json: bool) -> None:
    """List this cluster's machines and applications, the records, and EdgeVPN's patterns."""
    client = ApiClient(api)
    signed = Signer.signed_values(client, RECORDS)
    listed = _listed_by_agent(client)
    applications = {_relative(each["name"]): each["answers"] for each in listed if each["kind"] == "application"}
    names, faults = describe_names(_members(client), "", _stored(client, ""), signed, applications)
    names = with_masters(names, next((each["answers"] for each in listed if each["kind"] == KIND), ()))
    if as_json:
        print_json(names)
    else:
        rows = [(each["name"], each["kind"], ", ".join(each["answers"])) for each in names]
        click.echo(format_columns(("NAME", "KIND", "ANSWER"), rows))
    for fault in faults:
        click.echo(f"Warning: {fault}", err=True)


@group.command("add")
@click.argument("name")
@click.argument("addresses", nargs=-1, required=True)
@api_option
def add_name(name: str, addresses: tuple[str, ...], api: str | None) -> None:
    """Point NAME.kairos to ADDRESSES, replacing its current addresses. NAME may be a wildcard: '*.apps'."""
    client = ApiClient(api)
    name = _relative(name)
    try:
        addresses = parse_record(name, addresses)
    except ValueError as error:
        raise ControlError(f"cannot add {name!a}: {error}.") from None
    signed = Signer.signed_values(client, RECORDS)
    is_signed = name in signed
    if not is_signed and any(member.name.lower() == name for member in _members(client)):
        raise ControlError(f"cannot add the DNS name {name!a}: a machine has this name. Choose another.")
    if not is_signed and len({*_stored(client, RECORDS), *signed} - {name}) >= MAX_RECORDS:
        raise ControlError(
            f"cannot add {name!a}: the network already has the maximum of {MAX_RECORDS} DNS records. Remove one, or "
            "use a wildcard."
        )
    try:
        signer = Signer.find(client, f"change {name}.{DOMAIN}")
    except ControlError:
        if is_signed:
            raise
        signer = None
        click.echo("Note: the operator key is not on this machine, so any member can change this DNS record.", err=True)
    if signer is None:
        client.put(addresses, "ledger", "values", RECORDS + name)
    else:
        signer.set_value(RECORDS + name, addresses)
    click.echo(f"{name}.{DOMAIN} resolves to {', '.join(addresses)} on every machine")


@group.command("remove")
@click.argument("name")
@api_option
def remove_name(name: str, api: str | None) -> None:
    """Remove the record or pattern NAME."""
    client = ApiClient(api)
    signed = Signer.signed_values(client, "")
    stored = {*_stored(client, ""), *signed}
    key = next((key for key in (RECORDS + name, PATTERNS + name, RECORDS + _relative(name)) if key in stored), None)
    if key is None:
        raise ControlError(f"there is no DNS record named {name!a}. See: kairos name list")
    if key in signed:
        Signer.require(client, f"remove {name!a}").set_value(key, None)
    client.delete("ledger", "values", key)


def _relative(name: str) -> str:
    return name.lower().removesuffix(".").removesuffix(f".{DOMAIN}")


def _members(client: ApiClient) -> list[Member]:
    return [
        Member(PeerId.parse(each["peer"]), each["name"], address=each["address"], alive=each["alive"])
        for each in client.get("machines")
    ]


def _listed_by_agent(client: ApiClient) -> list[dict[str, Any]]:
    try:
        return list(client.get("names"))
    except NotFoundError:  # an agent without this plugin
        return []


def _stored(client: ApiClient, prefix: str) -> dict[str, Any]:
    values = client.get("ledger").get("values", {})  # requesting an empty bucket directly is an error
    return {key.removeprefix(prefix): value for key, value in values.items() if key.startswith(prefix)}
