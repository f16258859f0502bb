"""An entry of the route table, with the input and the answers of its handler.

The table is the source of three things: the server's routes, openapi.json, and a test of docs/reference/api.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from starlette.responses import Response
from starlette.types import ASGIApp

from kairos_core.api.json_codec import format_json, parse_json
from kairos_core.control.interface import Control


class Refusal(Exception):
    """A request that is answered with an error: an HTTP status, a word for programs, a sentence for people.

    `command` is a line for a shell on this machine, with its arguments quoted.
    """

    def __init__(
        self, status: int, code: str, message: str, advice: str | None = None, *, command: str | None = None
    ) -> None:
        super().__init__(message)
        self.status, self.code, self.message, self.advice, self.command = status, code, message, advice, command


@dataclass(frozen=True, slots=True)
class Call:
    """A request as a handler sees it: the node, the parameters of path and query, and the body, read already."""

    control: Control
    parameters: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    stopping: asyncio.Event  # set when the server goes down, so that streams end
    is_remote: bool = field(default=False, kw_only=True)  # the client may be on another machine


Handler = Callable[[Call], Awaitable[ASGIApp]]


@dataclass(frozen=True, slots=True)
class Route:
    """A method and a path template, its handler, and the types of body and answer (for openapi.json).

    `is_secret`: reading it over TCP needs the bearer token too. `media` is the type of a 200 answer.
    """

    method: str
    path: str
    handler: Handler
    summary: str
    answer: Any = None  # whatever pydantic's TypeAdapter takes; None for "no content" or text
    body: Any = None
    is_secret: bool = False
    media: str = "application/json"
    is_static: bool = field(default=False, kw_only=True)  # a file of a web page: needs no token, not in openapi.json

    @property
    def takes_body(self) -> bool:
        return self.body is not None

    @property
    def needs_token(self) -> bool:
        return self.is_secret or self.method != "GET"


def read_body(call: Call) -> Any:
    """Return the body as JSON. Raises Refusal."""
    try:
        return parse_json(call.body)
    except ValueError as error:
        raise Refusal(400, "bad_body", f"the body is not a JSON value: {error}") from None


def json_response(value: Any, status: int = 200) -> Response:
    """Answer with JSON."""
    return Response(format_json(value), status, media_type="application/json")


def error_response(refusal: Refusal) -> Response:
    """Answer with a typed error: `{"error": {"code", "message", "advice"?, "command"?}}`."""
    error = {"code": refusal.code, "message": refusal.message}
    if refusal.advice:
        error["advice"] = refusal.advice
    if refusal.command:
        error["command"] = refusal.command
    response = json_response({"error": error}, refusal.status)
    if refusal.status == 401:  # RFC 9110, section 15.5.2: must say how to authenticate
        response.headers["WWW-Authenticate"] = 'Bearer realm="kairos"'
    if refusal.code == "busy":  # else refused clients hold the connections that the limit keeps free
        response.headers["Connection"] = "close"
    return response
