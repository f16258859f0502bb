"""The API route through which `kairos forward` uses a running agent or bridge, and so needs no network token."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kairos_app.api.route import Call, Refusal, Route, read_body
from kairos_app.api.sse import EventStream, encode_event
from kairos_core import Address, JobHost, KairosError

if TYPE_CHECKING:
    from kairos_app.builtin.forward.session import ForwardRequest

MAX_EVENTS = 64
"""Events that may wait for a slow client. Later events are dropped."""


async def _forward(call: Call) -> EventStream:
    from kairos_app.builtin.forward.remote import parse_remote  # noqa: PLC0415
    from kairos_app.builtin.forward.session import ForwardRequest  # noqa: PLC0415 - most nodes never need it

    if (host := call.control.job_host()) is None:
        raise Refusal(409, "refused", "this agent does not support connections to other nodes")
    if call.is_remote:
        raise Refusal(409, "refused", "the agent runs on another machine, so it cannot open a port on yours")
    with suppress(ValueError):
        match read_body(call):
            case {"remote": str(remote), "listen": str(listen), "wait": int(wait) | float(wait), **others} if (
                0 <= wait < math.inf
            ):
                request = ForwardRequest(
                    remote=parse_remote(remote),
                    listen=Address.parse(listen),
                    wait=min(wait, 1e9),
                    waits_for_name=others.get("waits_for_name") is True,
                )
                return EventStream(_events(request, host, call.control.insert_names), call.stopping)
    raise Refusal(400, "bad_body", 'the body must be like {"remote": "NODE:PORT", "listen": "HOST:PORT", "wait": 30}')


async def _events(request: ForwardRequest, host: JobHost, insert_names: Callable[[str], str]) -> AsyncIterator[bytes]:
    """Run a forward and yield its events. The forward ends when the client closes the event stream."""
    from kairos_app.builtin.forward.session import listen_on, run_forward  # noqa: PLC0415

    events = asyncio.Queue[tuple[str, str, str] | None]()

    def report(kind: str, message: str, reason: str) -> None:
        if events.qsize() < MAX_EVENTS:
            events.put_nowait((kind, message, reason))

    async def forward() -> None:
        try:
            with listen_on(request.listen) as listener:
                await run_forward(request, listener, host, report)
        except KairosError as error:
            events.put_nowait(("error", str(error), ""))
        finally:
            events.put_nowait(None)

    task = asyncio.create_task(forward())
    try:
        while event := await events.get():
            kind, message, reason = event
            yield encode_event(kind, {"kind": kind, "message": insert_names(message), "reason": insert_names(reason)})
    finally:
        task.cancel()
        await asyncio.wait({task})


ROUTES = (
    Route(
        "POST",
        "/api/v1/forwards",
        _forward,
        "Forward a local port while the response is open",
        dict[str, str],
        dict[str, Any],
        media="text/event-stream",
        details=(
            'Forwards a local port while the event stream is open; accepts `{"remote", "listen", '
            '"wait"}`. An event has a `kind`, a `message`, and a `reason` without advice.'
        ),
    ),
)
