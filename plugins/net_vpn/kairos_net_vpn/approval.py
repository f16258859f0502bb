"""Signs the orders that guests and routes need in a network with an operator's key."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from ipaddress import ip_network
from typing import Any

import click

from kairos_core import ApiClient, ConfigError, ControlError, GuestAccess, Signer, api_option

GUEST, ROUTES = "guest", "routes"


@contextmanager
def approving(client: ApiClient, name: str, guest: dict[str, Any] | None) -> Iterator[None]:
    """Approve a guest before a request, and after it withdraw other keys of that name; None approves none.

    Sets the guest's `allow` to what was signed. Does nothing in a network without a key. Raises KairosError.
    """
    signer = Signer.find(client, "admit or remove a guest")
    if signer is None:
        yield
        return
    key = guest["key"] if guest else None
    if guest is not None:
        held = signer.book.get(GUEST, guest["key"])
        if held is not None and (other := held.body.get("name", name)) != name:
            raise ConfigError(f"the public key is that of the peer {other!r}. Make one for the new peer.")
        body = {"name": name, "routes": _networks(guest["routes"])}
        before = next((each.body for each in signer.book.of(GUEST).values() if each.body.get("name") == name), None)
        if before is None or "allow" in before:
            guest.setdefault("allow", ["default"] if before is None else GuestAccess.of(before).texts)
        try:
            access = GuestAccess.parse(guest.get("allow", ["all"]))
            access.check_routes(body["routes"])
        except ValueError as error:
            raise ConfigError(str(error)) from None
        signer.send(signer.sign(GUEST, guest["key"], body | access.document))
    try:
        yield
    except ControlError:
        if guest is not None:
            signer.send(signer.sign(GUEST, guest["key"], held.body if held else {}))
        raise
    named = [each.subject for each in signer.book.of(GUEST).values() if each.body.get("name") == name]
    signer.send(*(signer.sign(GUEST, other, {}) for other in named if other != key))


@click.command("approve-routes")
@click.argument("node")
@click.argument("routes", metavar="[CIDR]…", nargs=-1)
@api_option
def approve_routes(node: str, routes: tuple[str, ...], api: str | None) -> None:
    """Let NODE offer these networks, and no others, to nodes with `p2p.vpn.accept_routes: approved`."""
    signer, networks = Signer.require(ApiClient(api), "approve routes"), _networks(routes)
    peer = signer.subject(node)["peer"]
    signer.send(signer.sign(ROUTES, peer, {"routes": networks}))
    click.echo(f"{peer} may offer {', '.join(networks) or 'no network'}.")


def _networks(routes: Iterable[str]) -> list[str]:
    try:
        return [str(ip_network(route)) for route in routes]
    except ValueError as error:
        raise ConfigError(f"{error}; write the network itself, like 192.168.5.0/24.") from None
