"""Names the networks that the VPN no longer reaches without a machine."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from kairos_app.api.client import ApiClient, NotFoundError
from kairos_app.cli.signing import Signer
from kairos_core import ControlError
from kairos_net_vpn.approval import ROUTES
from kairos_sdk.overlay.entries import VPN_TOPIC

MAX_NAMED = 64
"""Routes of one machine that are read."""


def describe_routes(client: ApiClient, peer: str) -> Iterator[str]:
    """Yield the plan's lines about a machine's subnet routes, and its role as an exit node. Raises KairosError."""
    try:
        entries = {key: each for key, each in client.get("ledger", VPN_TOPIC).items() if isinstance(each, dict)}
    except NotFoundError:  # there is no VPN
        return
    own = entries.pop(peer, None)
    approved = _approved_routes(client, peer)
    is_exit = own is not None and own.get("exit") is True
    omitted = {route for each in entries.values() for route in _routes_in(each)}
    if is_exit:  # that setting adds the default routes, and has its own line
        omitted |= {"0.0.0.0/0", "::/0"}
    # After a day offline, only the approval tells what a machine has advertised.
    if lost := [route for route in (approved if own is None else _routes_in(own)) if route not in omitted]:
        yield f"Only it advertises these networks: {', '.join(lost)}. To keep them, set p2p.vpn.routes on another node."
    if approved:
        command = f"kairos vpn approve-routes NODE {' '.join(approved)}"
        yield f"The approval of its routes passes to no other node. To give it to one: {command}"
    if is_exit:
        yield "It is an exit node. Its users lose internet access. On each, choose another, or run: kairos vpn exit off"


def _approved_routes(client: ApiClient, peer: str) -> list[str]:
    with suppress(ControlError):  # the operator key is elsewhere
        if (signer := Signer.find(client, "list the approved routes")) and (order := signer.book.get(ROUTES, peer)):
            return _routes_in(order.body)
    return []


def _routes_in(value: Mapping[str, Any]) -> list[str]:
    routes = value.get("routes")
    return (
        [each[:50] for each in routes[:MAX_NAMED] if isinstance(each, str)] if isinstance(routes, list | tuple) else []
    )
