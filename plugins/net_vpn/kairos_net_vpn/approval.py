"""Signs approvals for WireGuard guest devices and for routes. A network with an operator key requires them."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_network
from typing import Any

import click

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.options import api_option, complete_nodes
from kairos_app.cli.signing import Signer
from kairos_core import ConfigError, ControlError, GuestAccess, PeerId, read_guests
from kairos_sdk.overlay.guests import GUESTS_TOPIC, NAME

GUEST = "guest"
ROUTES = "routes"


@contextmanager
def approving(client: ApiClient, name: str, guest: dict[str, Any] | None) -> Iterator[None]:
    """Approve a WireGuard guest's new key on entering the context, and revoke the guest's older keys on exit.

    If `guest` is None, all keys of the guest `name` are revoked, even if no node removes that guest.

    Sets the guest's `allow` to the signed rules. Does nothing without an operator key. Raises KairosError.
    """
    signer = Signer.find(client, "add or remove a guest")
    if signer is None:
        yield
        return
    key = guest["key"] if guest else None
    if guest is not None:
        held = signer.book.get(GUEST, guest["key"])
        if held is not None and (other := held.body.get("name", name)) != name:
            raise ConfigError(f"the public key is already used by the WireGuard guest {other!r}. Generate a new key.")
        body = {"name": name, "routes": _networks(guest["routes"])}
        # Only a rebuild reads these.
        body |= {field: guest[field] for field in ("address", "endpoint", "keepalive") if guest.get(field)}
        before = next((each.body for each in signer.book.of(GUEST).values() if each.body.get("name") == name), None)
        if before is None or "allow" in before:
            guest.setdefault("allow", ["default"] if before is None else GuestAccess.of(before).texts)
        try:
            access = GuestAccess.parse(guest.get("allow", ["all"]))
            access.check_routes(body["routes"])
        except ValueError as error:
            raise ConfigError(str(error)) from None
        signer.send(signer.sign(GUEST, guest["key"], body | access.document))
    named = [each.subject for each in signer.book.of(GUEST).values() if each.body.get("name") == name]
    withdrawals = [signer.sign(GUEST, other, {}) for other in named if other != key]
    try:
        yield
    except ControlError:
        if guest is not None:
            signer.send(signer.sign(GUEST, guest["key"], held.body if held else {}))
            raise
        # A guest that has gone with its node still has its approval, with which a rebuild would admit it.
        signer.send(*withdrawals)
        if not withdrawals or any(name in names for names in guests_by_node(client).values()):
            raise
    else:
        signer.send(*withdrawals)


def guests_by_node(client: ApiClient) -> dict[str, list[str]]:
    """Return the names of the guests that each current machine has added, by its peer ID. Raises ControlError."""
    return {peer: sorted(_names_in(entry)) for peer, entry in _guest_entries(client).items()}


def keys_of_guest(client: ApiClient, name: str) -> set[str]:
    """Return the public keys of the guests with this name, on any node, that nobody has removed."""
    entries = {peer: entry for peer, entry in _guest_entries(client).items() if isinstance(entry, dict)}
    lists = (entry.get("dismissed") for entry in entries.values())
    gone = [item for each in lists if isinstance(each, list) for item in each]
    keys = set()
    for peer, entry in entries.items():
        with suppress(KeyError, TypeError, ValueError):  # it has no such guest, or is malformed
            key = read_guests(entry)[name]["key"]
            if b64encode(PeerId.parse(peer).public_key + b64decode(key)).decode() not in gone:
                keys.add(key)
    return keys


def _guest_entries(client: ApiClient) -> dict[str, Any]:
    try:
        return dict(client.get("ledger", GUESTS_TOPIC))
    except NotFoundError:  # no node has a guest
        return {}


def _names_in(entry: object) -> set[str]:
    groups = entry.values() if isinstance(entry, dict) else ()
    return {name for each in groups if isinstance(each, dict) for name in each if NAME.fullmatch(name)}


@click.command("approve-routes")
@click.argument("node", shell_complete=complete_nodes)
@click.argument("routes", metavar="[CIDR]…", nargs=-1)
@api_option
def approve_routes(node: str, routes: tuple[str, ...], api: str | None) -> None:
    """Sign an approval of exactly these routes of a node. `p2p.vpn.accept_routes: approved` requires this approval."""
    signer = Signer.require_operator_key(ApiClient(api), "approve routes")
    networks = _networks(routes)
    peer = signer.subject(node)["peer"]
    signer.send(signer.sign(ROUTES, peer, {"routes": networks}))
    click.echo(f"The node {node} may advertise {', '.join(networks) or 'no routes'}.")


def _networks(routes: Iterable[str]) -> list[str]:
    try:
        return [str(ip_network(route)) for route in routes]
    except ValueError as error:
        raise ConfigError(f"{error}; expected a network address like 192.168.5.0/24.") from None
