"""Lets `kairos bridge` ask a node to add or remove a WireGuard guest. The change remains after the bridge exits.

The bridge publishes `{"to": PEER, "id": TEXT, "request": {…}}`. The node executes the request once and publishes `{ID:
error}`, where an empty error means success. Then both entries are deleted. Neither contains a secret.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from ipaddress import IPv4Address
from itertools import islice
from typing import Any

from kairos_core import NetworkError, NetworkHost, PeerId
from kairos_core.cluster.machine_names import safe_name
from kairos_net_vpn.members.node_lookup import find_node

REQUESTS_TOPIC = "vpn-requests"
ANSWERS_TOPIC = "vpn-answers"

ANSWER_TIMEOUT = 20.0
"""Seconds that a bridge waits for the node. Must be shorter than the timeout of the command's request to the bridge."""

MAX_REQUESTS = 16
"""Pending requests that a node answers. The limit keeps the answers within one ledger entry."""

MAX_REFUSAL = 200
"""The maximum length of an error message, which may quote the request."""

_ID_LENGTH = 16

Request = Mapping[str, Any]


class Delegation:
    """Sends requests to add or remove a WireGuard guest from a bridge to a node.

    The node executes each request with the callback `carry_out`.
    """

    def __init__(self, host: NetworkHost, carry_out: Callable[[Request], Awaitable[object]]) -> None:
        self._host = host
        self._carry_out = carry_out
        self._me = host.identity.peer_id
        self._lock = asyncio.Lock()

    def find_node(self, text: str, leases: Mapping[IPv4Address, PeerId] | None = None) -> PeerId:
        """Return the live node with this name, id or address. Raises NetworkError."""
        if not self.is_bridge(self._me):
            raise NetworkError(
                "--via works only through `kairos bridge`. Run the command on the target node itself, without --via"
            )
        alive = {link.peer for link in self._host.links() if link.alive}
        peer = find_node(self._host, text, leases or {}, preferred=alive)
        if peer not in alive:
            raise NetworkError(f"the machine {text!r} does not answer. See: kairos status")
        return peer

    async def ask(self, node: PeerId, request: Request, is_done: Callable[[], bool]) -> None:
        """Ask a node to add or remove a WireGuard guest, and wait for the node's reply.

        Also waits until `is_done()` returns True. Raises NetworkError.
        """
        name = secrets.token_hex(_ID_LENGTH // 2)
        async with self._lock:
            self._host.publish(REQUESTS_TOPIC, {"to": str(node), "id": name, "request": request})
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT):
                    async for _ in self._host.changes():
                        refusal = self._host.published(ANSWERS_TOPIC).get(node, {}).get(name)
                        if refusal:
                            raise NetworkError(
                                f"the node {self.name_of(node)} rejected the request: {str(refusal)[:MAX_REFUSAL]}"
                            )
                        if refusal == "" and is_done():
                            return
            except TimeoutError:
                raise NetworkError(
                    f"the node {self.name_of(node)} has not answered within {ANSWER_TIMEOUT:g} s: it may run "
                    "another VPN plugin. Choose another node, or run the command on that node"
                ) from None
            finally:
                self._host.publish(REQUESTS_TOPIC, None)

    async def serve(self) -> None:
        """Answer requests from `kairos bridge` to manage WireGuard guest devices, until the task is cancelled."""
        given = dict(self._host.published(ANSWERS_TOPIC).get(self._me, {}))  # not executed again after a restart
        async for _ in self._host.changes():
            asked = dict(islice(self._requests().items(), MAX_REQUESTS))
            if asked.keys() != given.keys():
                given = {name: given[name] if name in given else await self._try(asked[name]) for name in asked}
                self._host.publish(ANSWERS_TOPIC, given or None)

    def _requests(self) -> dict[str, Request]:
        found: dict[str, Request] = {}
        for sender, entry in self._host.published(REQUESTS_TOPIC).items():
            match entry:
                case {"to": to, "id": str(name), "request": dict(request)} if to == str(self._me):
                    if len(name) == _ID_LENGTH and self.is_bridge(sender):
                        found[name] = request
        return found

    async def _try(self, request: Request) -> str:
        try:
            await self._carry_out(request)
        except NetworkError as error:
            return str(error)[:MAX_REFUSAL]
        return ""

    def is_bridge(self, peer: PeerId) -> bool:
        """Return True if the peer is a `kairos bridge`, and not a node."""
        return self._host.published("peers").get(peer, {}).get("kind") == "operator"

    def name_of(self, peer: PeerId) -> str:
        """Return a node's name for a message, or its short peer ID if the node has no valid name."""
        return safe_name(self._host.published("peers").get(peer, {}).get("name"), peer)
