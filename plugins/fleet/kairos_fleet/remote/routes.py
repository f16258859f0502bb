"""The API routes through which a command sends a signed request to another machine; see `request.py`."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_core import PeerId
from kairos_fleet.job import fleet_of

Document = dict[str, Any]


async def _open(call: Call) -> Response:
    try:
        peer = PeerId.parse(read_body(call)["peer"])
    except (KeyError, TypeError, ValueError, AttributeError):
        raise Refusal(400, "bad_body", "expected a JSON object with: peer (a peer ID)") from None
    return json_response(await (await fleet_of(call.control)).remote.open(peer))


async def _ask(call: Call) -> Response:
    if not isinstance(message := read_body(call), dict):
        raise Refusal(400, "bad_body", "expected a JSON object")
    return json_response(await (await fleet_of(call.control)).remote.ask(call.parameters["session"], message))


async def _close(call: Call) -> Response:
    await (await fleet_of(call.control)).remote.close(call.parameters["session"])
    return Response(status_code=204)


ROUTES = (
    Route("POST", "/api/v1/remote", _open, "Begin a request to another machine", Document, Document),
    Route("POST", "/api/v1/remote/{session}", _ask, "Read the next page of the answer", Document, Document),
    Route("DELETE", "/api/v1/remote/{session}", _close, "End the request"),
)
