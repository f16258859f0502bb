"""Hides unapproved WireGuard clients (guests) and subnet routes from network plugins. No I/O.

The node applies the filter, so that signed orders also take effect in plugins that do not support them.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kairos_core.ledger.buckets import VPN_PEERS
from kairos_core.model import PeerId
from kairos_core.net.guest_access import read_guests, write_guests
from kairos_core.trust.signed_orders import GUEST, ROUTES, Order, OrderBook

VPN = "vpn"
"""The ledger topic in which a node advertises its subnet routes."""

Topic = Mapping[PeerId, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class Approvals:
    """Applies signed approvals of VPN guests and, if `p2p.vpn.accept_routes` is `approved`, of subnet routes."""

    book: OrderBook
    guards_routes: bool = False

    def filter(self, topic: str, entries: Topic) -> Topic:
        """Return a ledger topic's entries without the VPN guests and routes that still need a signed approval."""
        if topic == VPN_PEERS:
            return {peer: self._with_guests(value) for peer, value in entries.items()}
        if topic == VPN and self.guards_routes:
            return {peer: _with_routes(value, self.book.get(ROUTES, str(peer))) for peer, value in entries.items()}
        return entries

    def guest(self, name: object, key: object) -> Order | None:
        """Return the signed approval of the WireGuard client with this name and public key (bytes or base64)."""
        order = self.book.get(GUEST, b64encode(key).decode() if isinstance(key, bytes) else str(key))
        return order if order is not None and name and order.body.get("name") == name else None

    def _with_guests(self, entry: Mapping[str, Any]) -> dict[str, Any]:
        """Return a ledger entry without the guests that have no signed approval.

        If an approval has an `allow` field, that field replaces the guest's own.
        """
        guests = {
            name: {**_with_routes(guest, order), **({"allow": order.body["allow"]} if "allow" in order.body else {})}
            for name, guest in read_guests(entry).items()
            if isinstance(guest, dict) and (order := self.guest(name, guest.get("key")))
        }
        return {field: value for field, value in entry.items() if field != "restricted"} | write_guests(guests)


def _with_routes(value: Mapping[str, Any], order: Order | None) -> Mapping[str, Any]:
    offered = value.get("routes")
    approved = order.body.get("routes", ()) if order else ()
    return {**value, "routes": [route for route in offered if route in approved] if isinstance(offered, list) else []}
