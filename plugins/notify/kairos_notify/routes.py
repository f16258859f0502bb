"""The plugin's routes in the agent's HTTP API. Changes are signed values, and need no route."""
# ruff: noqa: PLC0415

from __future__ import annotations

from typing import Any

from kairos_app.api.route import Call, Route, json_response
from kairos_core import ControlError, JobHost


def _host(call: Call) -> JobHost:
    host = call.control.job_host()
    if host is None:
        raise ControlError("this agent runs no jobs, so it knows nothing about notifications")
    return host


async def _notifications(call: Call) -> Any:
    from kairos_notify.listing import describe

    return json_response(describe(_host(call)))


async def _senders(call: Call) -> Any:
    from kairos_notify.senders import find_senders

    return json_response([str(peer) for peer in await find_senders(_host(call))])


ROUTES = (
    Route(
        "GET",
        "/api/v1/notify",
        _notifications,
        "The destinations, and their open problems",
        dict[str, Any],
        details=(
            "Returns `destinations`, each with `name`, `format`, `senders`, the Unix time `delivered`, "
            "`silence_after` and its open `problems`; and `muted`. It has no URL."
        ),
    ),
    Route("POST", "/api/v1/notify/senders", _senders, "Choose the machines that would send", list[str]),
)
