"""Defines a route of the HTTP API, and the request and response helpers that route handlers use.

The route table is the source of the server's routes, of openapi.json, and of a test of docs/reference/api.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from starlette.responses import Response
from starlette.types import ASGIApp

from kairos_app.api.json_codec import format_json, parse_json
from kairos_app.api.sessions import Caller
from kairos_app.control.interface import Control

__all__ = ["Call", "Refusal", "Route", "json_response", "read_body"]


class Refusal(Exception):
    """An error response that a handler raises: an HTTP status, a machine-readable code, and a message for the user.

    `command` is a quoted shell command to run on this machine.
    """

    def __init__(
        self, status: int, code: str, message: str, advice: str | None = None, *, command: str | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.advice = advice
        self.command = command


@dataclass(frozen=True, slots=True)
class Call:
    """A request as a handler receives it: the node, the path and query parameters, and the complete body."""

    control: Control
    parameters: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    stopping: asyncio.Event  # set when the server stops, so that streams end
    _: KW_ONLY
    is_remote: bool = False  # the client may be on another machine
    caller: Caller | None = field(default=None, repr=False)  # not for plugins: use `is_signed_in`

    @property
    def is_signed_in(self) -> bool:
        """True if the client is a browser on this machine that has signed in with `kairos dashboard`."""
        return bool(self.caller and self.caller.grant and self.caller.grant.is_session)


Handler = Callable[[Call], Awaitable[ASGIApp]]


@dataclass(frozen=True, slots=True)
class Route:
    """A method, a path template, a handler, and the types of the request body and the response (for openapi.json).

    Over TCP, every method except GET needs the bearer token; with `is_secret`, GET needs it too. The request body is
    read only if `body` is set. `media` is the content type of a 200 response.
    """

    method: str
    path: str  # each {name} matches one segment, which the handler finds in `Call.parameters`
    handler: Handler
    summary: str  # one line for openapi.json
    answer: Any = None  # any type that pydantic's TypeAdapter accepts; None for "no content" or text
    body: Any = None
    is_secret: bool = False
    media: str = "application/json"
    _: KW_ONLY
    is_static: bool = False  # a file of a web page: needs no token, not in openapi.json
    max_body: int | None = None  # bytes of the request body, instead of 64 KiB
    details: str = ""  # what the summary and the types do not say, in Markdown

    @property
    def takes_body(self) -> bool:
        """True if the server reads the request's body."""
        return self.body is not None

    @property
    def needs_token(self) -> bool:
        """True if a request over TCP needs the API token, even on a loopback address."""
        return self.is_secret or self.method != "GET"


def read_body(call: Call) -> Any:
    """Parse the request body as JSON. Raises Refusal (400)."""
    try:
        return parse_json(call.body)
    except ValueError as error:
        raise Refusal(400, "bad_body", f"the body is not a JSON value: {error}") from None


def json_response(value: Any, status: int = 200) -> Response:
    """Return a JSON response."""
    return Response(format_json(value), status, media_type="application/json")


def error_response(refusal: Refusal) -> Response:
    """Return a typed error response: `{"error": {"code", "message", "advice"?, "command"?}}`."""
    error = {"code": refusal.code, "message": refusal.message}
    if refusal.advice:
        error["advice"] = refusal.advice
    if refusal.command:
        error["command"] = refusal.command
    response = json_response({"error": error}, refusal.status)
    if refusal.status == 401:  # RFC 9110, section 15.5.2: must say how to authenticate
        response.headers["WWW-Authenticate"] = 'Bearer realm="kairos"'
    if refusal.code == "busy":  # otherwise refused clients would hold the connections that the limit keeps free
        response.headers["Connection"] = "close"
    return response
