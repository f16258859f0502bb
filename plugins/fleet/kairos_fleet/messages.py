"""Requests to the fleet plugin on other nodes."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from kairos_core import JobHost, PeerId, Stream
from kairos_fleet.settings import NAME
from kairos_sdk.peers.messages import TIMEOUT, Message, ServiceClient, answer, number, receive, receive_bytes, send

__all__ = ["TIMEOUT", "Message", "answer", "ask", "exchange", "number", "receive", "receive_bytes", "send"]


def exchange(
    host: JobHost, peer: PeerId, request: Message, timeout: float | None = None
) -> AbstractAsyncContextManager[tuple[Message, Stream]]:
    """Send a request, and provide the answer with the open stream. Raises KairosError, also for the peer's error."""
    return ServiceClient(host, NAME).exchange(peer, request, timeout)


async def ask(host: JobHost, peer: PeerId, request: Message, timeout: float | None = None) -> Message:
    """Send a request, and return the answer. Raises KairosError."""
    return await ServiceClient(host, NAME).ask(peer, request, timeout)
