"""The HTTP server of the metrics port. The server answers only `GET /metrics`, and only with the bearer token.

The server accepts any Host header, so that Prometheus can use DNS names. DNS rebinding gains a web page nothing,
because the page does not have the token.
"""

from __future__ import annotations

import asyncio
import hmac
from contextlib import AbstractAsyncContextManager, closing
from pathlib import Path

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from kairos_app.api.server import serve_http
from kairos_sdk.http_status import status_code

MEDIA_TYPE = "text/plain; version=0.0.4"
"""The text format that every version of Prometheus reads."""


def serve_metrics(address: str, port: int, token: str, api_socket: Path) -> AbstractAsyncContextManager[None]:
    """Serve the metrics of the agent at `api_socket` until the context exits. Raises ControlError."""

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        response = _refusal(Request(scope), token) or await _read_metrics(api_socket)
        await response(scope, receive, send)

    return serve_http(app, address, port, advice="Check p2p.metrics.address and p2p.metrics.port.")


def _refusal(request: Request, token: str) -> Response | None:
    """Return the error response for a request, or None if the request may read the metrics."""
    if request.scope["path"] != "/metrics":
        return PlainTextResponse("this port serves only /metrics\n", 404)
    if request.method not in ("GET", "HEAD"):
        return PlainTextResponse("/metrics is read-only\n", 405, {"Allow": "GET, HEAD"})
    scheme, _, given = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() != "bearer" or not hmac.compare_digest(given.strip().encode(), token.encode()):
        message = "the bearer token is missing or wrong. To print the token, run: kairos metrics token\n"
        return PlainTextResponse(message, 401, {"WWW-Authenticate": 'Bearer realm="kairos metrics"'})
    return None


async def _read_metrics(api_socket: Path) -> Response:
    """Read the metrics from the agent's API. No part of the client's request reaches the API."""
    try:
        reader, writer = await asyncio.open_unix_connection(api_socket)
        with closing(writer):
            writer.write(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    except OSError:
        return PlainTextResponse("the Kairos agent is starting or stopping\n", 503)
    if status_code(head) != 200:
        return PlainTextResponse("the Kairos agent cannot collect its metrics; see the agent's log\n", 500)
    return Response(body, media_type=MEDIA_TYPE)
