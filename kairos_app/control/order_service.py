"""The peer service with which a node takes signed orders from a bridge, and confirms that they are on its disk.

    [order, …]          bridge: the signed orders
    [outcome, reason]   node: an `Outcome`, and for a failure its reason

Any member may call it, because the orders are signed. `order_delivery` is the bridge's side.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from enum import StrEnum

from kairos_app.control.refusals import RoleRefusal
from kairos_core.errors import ControlError, ProtocolError, StoreError
from kairos_core.interfaces import Stream
from kairos_core.interfaces.job import JobHost
from kairos_core.interfaces.peer_service import PeerService
from kairos_core.ledger.entry import pack, unpack
from kairos_core.net.drops import Drop

SERVICE = "kairos/orders"

RECEIVE_TIMEOUT = 15.0
"""Seconds in which the orders must arrive. Orders that a broken link has delayed for longer never take effect."""

MAX_REQUEST = 64 * 1024
"""Bytes of a request: those of one request to the API. Bounds the number of signatures to check."""

MAX_REASON = 500


class Outcome(StrEnum):
    """The result of a request to save orders."""

    SAVED = "saved"
    UNSAVED = "unsaved"  # they apply and spread, but the disk has failed
    REJECTED = "rejected"  # this node does not trust their key; another node may
    REFUSED = "refused"  # the cluster would not survive them


class OrderService(PeerService):
    """Passes a bridge's orders to `submit`, which returns when they are on the disk."""

    def __init__(self, submit: Callable[[Sequence[bytes]], Awaitable[None]]) -> None:
        self._submit = submit

    async def serve(self, stream: Stream, host: JobHost) -> None:
        try:
            async with asyncio.timeout(RECEIVE_TIMEOUT):
                request = await stream.receive()
        except TimeoutError:
            raise ProtocolError(Drop.SLOW_PEER, "orders") from None
        outcome, reason = await self._take(decode_request(request))
        await stream.send(pack([outcome.value, reason]))

    async def _take(self, raws: Sequence[bytes]) -> tuple[Outcome, str]:
        try:
            await self._submit(raws)
        except RoleRefusal as error:
            return Outcome.REFUSED, str(error)
        except ControlError as error:
            return Outcome.REJECTED, str(error)
        except StoreError as error:
            return Outcome.UNSAVED, str(error)
        return Outcome.SAVED, ""


def decode_request(message: bytes) -> list[bytes]:
    """Return the orders in a bridge's request, without verifying them. Raises ProtocolError."""
    if len(message) > MAX_REQUEST:
        raise ProtocolError(Drop.OVERSIZED, "orders")
    raws = unpack(message)
    if not isinstance(raws, list) or not all(isinstance(raw, bytes) for raw in raws):
        raise ProtocolError(Drop.MALFORMED, "orders")
    return raws


def decode_answer(message: bytes) -> tuple[Outcome, str]:
    """Return the outcome in a node's answer, and its reason as one line. Raises ProtocolError."""
    match unpack(message):
        case [str(outcome), str(reason)] if outcome in tuple(Outcome):
            return Outcome(outcome), " ".join(reason[:MAX_REASON].split())
    raise ProtocolError(Drop.MALFORMED, "answer to orders")
