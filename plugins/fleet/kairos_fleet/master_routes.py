"""The route with which a command asks whether a machine can become a master."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, Route, json_response
from kairos_core import PeerId
from kairos_fleet.job import fleet_of
from kairos_fleet.settings import NAME


async def _check(call: Call) -> Response:
    try:
        peer = PeerId.parse(call.parameters["peer"])
    except ValueError:
        raise Refusal(400, "bad_path", "expected a peer ID") from None
    if call.control.job(NAME) is None:
        return json_response({"problem": ""})
    return json_response({"problem": await (await fleet_of(call.control)).new_masters.problem_of(peer)})


ROUTES = (
    Route("GET", "/api/v1/fleet/masters/{peer}/check", _check, "Why a machine cannot be a master", dict[str, Any]),
)
