"""The ASGI application: dispatches requests to the routes, and turns every failure into a typed error response."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NoReturn
from urllib.parse import unquote

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route as StarletteRoute
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from kairos_app.api import members, node_removal, ping, sign_in, signed_orders, v1
from kairos_app.api.auth import MAX_REQUEST_BODY, Authenticator, AuthMiddleware, is_local, is_remote
from kairos_app.api.clusters import WARNING_HEADER
from kairos_app.api.concurrency import ConcurrencyLimit
from kairos_app.api.openapi import openapi_operation
from kairos_app.api.route import Call, Refusal, Route, error_response
from kairos_app.control.interface import Control
from kairos_core.errors import ConfigError, ControlError, KairosError, PluginError, UnknownServiceError
from kairos_core.registry.builtin_names import is_own
from kairos_core.registry.providers import Kind, Provider
from kairos_core.registry.registry import PluginRegistry, load_plugins

log = logging.getLogger(__name__)


async def _metrics(call: Call) -> Response:
    from kairos_app.api.metrics import scrape  # noqa: PLC0415 - 1.5 MB, loaded only if the node is scraped

    return scrape(call.control)


_METRICS = Route("GET", "/metrics", _metrics, "Metrics for Prometheus", media="text/plain")
OPERATIONS: tuple[Route, ...] = (
    *v1.OPERATIONS,
    *signed_orders.OPERATIONS,
    *members.OPERATIONS,
    *node_removal.OPERATIONS,
    *sign_in.OPERATIONS,
    *ping.OPERATIONS,
    _METRICS,
)
"""The routes of the core, except openapi.json."""

SLOW_WRITER = 10.0
"""Seconds in which a request body must arrive. Raising it lets slow clients hold connections for longer."""


def routes_of(offer: Provider, settings: Mapping[str, object] | None) -> list[Route]:
    """Create and check a plugin's list of routes. Raises PluginError, ConfigError."""
    routes = list(offer.create(settings))
    for route in routes:
        if not (isinstance(route, Route) and route.path.startswith("/")):
            raise PluginError(
                f"a plugin is faulty: the API route list {offer.name!r} contains {route!r}; expected a Route whose "
                "path starts with /"
            )
    return routes


def route_table(
    plugins: PluginRegistry,
    settings: Mapping[str, object] | None = None,
    *,
    failures: dict[tuple[str, str], str] | None = None,
) -> list[Route]:
    """Return the routes of the core and of all plugins. Raises PluginError, ConfigError.

    A plugin's route is ignored, with a warning, if the core or another plugin has the same method and path. Kairos' own
    plugins keep theirs. With `failures`, a faulty list of routes is left out, and recorded there by kind and name.
    """
    added: list[tuple[Provider, Route]] = []
    for offer in plugins.offers(Kind.ROUTES).values():
        try:
            added += [(offer, route) for route in routes_of(offer, settings)]
        except KairosError as error:
            if failures is None or isinstance(error, ConfigError):
                raise
            failures[offer.kind, offer.name] = str(error)
    listed = list(OPERATIONS)
    openapi = openapi_operation(listed)
    uses = Counter((route.method, route.path) for route in (*OPERATIONS, openapi, *(route for _, route in added)))
    own_uses = uses - Counter((route.method, route.path) for offer, route in added if not is_own(offer.distribution))
    for offer, route in added:
        rivals = own_uses if is_own(offer.distribution) else uses
        if rivals[route.method, route.path] == 1:
            listed.append(route)
        else:
            log.warning(
                "ignoring the API route %s %s of the plugin %s: the route is defined twice",
                route.method,
                route.path,
                offer.name,
            )
    return [openapi, *listed]


def build_app(
    control: Control, guard: Authenticator, stopping: asyncio.Event, table: Sequence[Route] | None = None
) -> ASGIApp:
    """Build the API's ASGI app, by default with all plugins' routes. Event streams end when `stopping` is set."""
    by_path: dict[str, dict[str, Route]] = {}
    for operation in route_table(load_plugins()) if table is None else table:
        by_path.setdefault(operation.path, {})[operation.method] = operation
    limit = ConcurrencyLimit()
    routes = [
        StarletteRoute(path, _Endpoint(control, guard, stopping, limit, methods), methods=list(methods))
        for path, methods in by_path.items()
    ]
    app = Starlette(routes=routes, exception_handlers={HTTPException: _no_route})
    app.router.redirect_slashes = False  # a redirect would trust the client's Host header
    return AuthMiddleware(app, guard)


@dataclass(frozen=True, slots=True)
class _Endpoint:
    """An ASGI app that serves all methods of one path."""

    control: Control
    guard: Authenticator
    stopping: asyncio.Event
    limit: ConcurrencyLimit
    methods: Mapping[str, Route]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        try:
            response = await self._answer(request)
        except ClientDisconnect:
            return
        except Refusal as refusal:
            response = error_response(refusal)
        except KairosError as error:
            response = error_response(_refusal(error, self.control.insert_names(str(error))))
        except Exception:
            log.exception("%s %s failed because of a bug in Kairos or a plugin", request.method, scope["path"])
            response = error_response(Refusal(500, "defect", "internal error in the agent; see its log"))
        if warning := self.control.warning_for_clients():
            send = _with_header(send, WARNING_HEADER, warning)
        try:
            async with self.limit.slot(response, is_local=is_local(scope)):
                await response(scope, receive, send)
        except Refusal as refusal:  # nothing has been sent yet
            await error_response(refusal)(scope, receive, send)

    async def _answer(self, request: Request) -> ASGIApp:
        operation = self.methods["GET" if request.method == "HEAD" else request.method]
        caller = sign_in.identify(self.guard.sessions, request, operation)
        if not caller.is_local and caller.grant is None:
            self.guard.check_token(operation, request)
        call = Call(
            self.control,
            {name: _unquote(text) for name, text in request.path_params.items()},
            dict(request.query_params),
            await _read(request, operation.max_body or MAX_REQUEST_BODY) if operation.takes_body else b"",
            self.stopping,
            is_remote=is_remote(request),
            caller=caller,
        )
        await self.control.refresh_after_sleep()
        return await operation.handler(call)


def _with_header(send: Send, name: str, value: str) -> Send:
    """Add a header to the response. That may be any ASGI app, such as a plugin's."""

    async def send_with_header(message: Message) -> None:
        if message["type"] == "http.response.start":
            message = {**message, "headers": [*message.get("headers", ()), (name.lower().encode(), value.encode())]}
        await send(message)

    return send_with_header


def _refusal(error: KairosError, message: str) -> Refusal:
    """Map a node's error to an HTTP status: 409 for a refused request, 503 for a temporary failure."""
    if isinstance(error, ControlError):
        return Refusal(409, "refused", message)
    if isinstance(error, UnknownServiceError):  # clients know it by the code of its base class
        return Refusal(503, "transport", message)
    return Refusal(503, type(error).__name__.removesuffix("Error").lower(), message)


def _unquote(segment: str) -> str:
    try:
        return unquote(segment, errors="strict")
    except UnicodeDecodeError:
        raise Refusal(400, "bad_path", f"the path segment {segment!r} is not UTF-8") from None


async def _read(request: Request, limit: int) -> bytes:
    """Read the request body. Raises Refusal if it is too slow or too large; Content-Length is checked first."""
    announced = request.headers.get("content-length", "0")
    if len(announced) > 9 or int(announced) > limit:
        _refuse_size(limit)
    body = bytearray()
    try:
        async with asyncio.timeout(SLOW_WRITER):
            async for chunk in request.stream():
                body += chunk
                if len(body) > limit:
                    _refuse_size(limit)
    except TimeoutError:
        raise Refusal(408, "slow", f"the body did not arrive within {SLOW_WRITER:.0f} s") from None
    return bytes(body)


def _refuse_size(limit: int) -> NoReturn:
    raise Refusal(413, "too_large", f"the body is larger than {limit} bytes")


async def _no_route(request: Request, error: Exception) -> Response:
    """Answer a request without a route: an unknown path (404), or a path without this method (405)."""
    assert isinstance(error, HTTPException)
    path = request.scope["path"]
    if error.status_code == 405:
        allowed = (error.headers or {}).get("Allow", "")
        response = error_response(Refusal(405, "bad_method", f"{request.method} is not allowed on {path}"))
        response.headers["Allow"] = allowed
        return response
    advice = "GET /api/v1/openapi.json lists all paths"
    return error_response(Refusal(error.status_code, "no_path", f"the path {path} does not exist", advice))
