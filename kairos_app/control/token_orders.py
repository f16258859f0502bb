"""Finds the machines that know no orders of the token, and fetches such orders once the network has an operator key.

A node with an operator key takes no order of the token from the network, but keeps those on its disk. A bridge has no
disk. So it asks a master, whose peer service sends each order as one message, and then an empty one.
"""

import asyncio
import logging

from kairos_core.agent.agent import Node
from kairos_core.cluster.machine_names import safe_name
from kairos_core.errors import ProtocolError, TransportError
from kairos_core.interfaces import Stream
from kairos_core.interfaces.job import JobHost
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.ledger.buckets import PEERS
from kairos_core.model import PeerId
from kairos_core.net.drops import Drop
from kairos_core.trust.proof import PROOF, TOKEN_ORDERS
from kairos_core.trust.signed_orders import OrderBook

logger = logging.getLogger(__name__)

SERVICE = "kairos/token-orders"

FETCH_TIME = 4.0
"""Seconds for a master to send them. The command that waits has already spent some on the ledger."""


class InheritedOrders(PeerService):
    """Sends the orders that remain from the time without an operator key. Every member has seen them in the ledger."""

    def __init__(self, book: OrderBook) -> None:
        self._book = book

    async def serve(self, stream: Stream, host: JobHost) -> None:
        for order in self._book.inherited_from_token():
            await stream.send(order.raw)
        await stream.send(b"")


async def fetch_inherited(node: Node) -> None:
    """On a bridge with an operator key, take the token's orders from an online master that still has some."""
    book = node.trust.book
    masters = node.job_host.online_masters() if book.has_operator_key else ()
    for peer in (each for each in masters if _fields(node, each) >= {PROOF, TOKEN_ORDERS}):
        try:
            async with asyncio.timeout(FETCH_TIME):
                await _fetch(await node.sessions.open_service(peer, SERVICE), book)
        except (TransportError, ProtocolError, TimeoutError) as error:
            logger.warning("%s has not sent the orders from the time without an operator key: %r", peer.short, error)
        return


async def _fetch(stream: Stream, book: OrderBook) -> None:
    try:
        while raw := await stream.receive():
            if not book.is_signed_by_token(raw):
                raise ProtocolError(Drop.BAD_ORDER)
            book.restore(raw)
    finally:
        await stream.close()


def outdated_machines(node: Node) -> dict[PeerId, str]:
    """Return the names of the cluster's online machines that would ignore an order of the token, as 0.9.0 does."""
    if node.trust.book.has_operator_key:
        return {}
    view = node.reconciler.look()
    machines = (peer for peer in view.alive & view.nodes.keys() if view.nodes[peer].kind == "node")
    outdated = (peer for peer in machines if _fields(node, peer).isdisjoint({PROOF, TOKEN_ORDERS}))
    return {peer: safe_name(view.nodes[peer].name, peer) for peer in outdated}


def _fields(node: Node, peer: PeerId) -> set[str]:
    entry = node.driver.get(PEERS, str(peer))
    return set(entry.content) if entry and isinstance(entry.content, dict) else set()
