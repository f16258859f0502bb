"""The dashboard's HTTP routes: its event stream, its actions, and its static files.

The files contain no data and no secret, so they need no token. The data comes from untrusted machines: the scripts
treat all of it as text, and the content security policy blocks any other script or resource.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

from starlette.responses import Response

from kairos_app.api.route import Call, Route, json_response
from kairos_app.api.sse import EventStream

_FILES = Path(__file__).with_name("web")
_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
_EVENTS = "text/event-stream"
_Document = dict[str, Any]

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'"
)


def page_routes() -> list[Route]:
    """Return the routes of the event stream and the actions, and a route for each file."""
    files = {"/" if file.name == "index.html" else f"/{file.name}": file for file in sorted(_FILES.iterdir())}
    return [
        Route(
            "GET",
            "/api/v1/overview",
            _overview,
            "The dashboard's data",
            _Document,
            media=_EVENTS,
            details=(
                "Sends the dashboard's `overview` events. The first event has `me`, `verdict`, `todo`, "
                "`offers`, `counts`, `machines` (by peer id), `guests`, `visitors`, `history`, `facts`, "
                "`figures`. Later events have only the parts and machines that have changed; a removed "
                "machine is null. After 3 s without a change, the event is `{}`."
            ),
        ),
        Route("GET", "/api/v1/routes", _subnet_routes, "The subnet routes and exit nodes", list[_Document]),
        Route("GET", "/api/v1/actions", _list_actions, "The commands that the dashboard can run", _Document),
        Route(
            "POST",
            "/api/v1/actions/{name}",
            _run_action,
            "Run a command",
            _Document,
            _Document,
            media=_EVENTS,
            details=(
                'Runs a command for the dashboard, and needs a session token. It accepts `{"arguments", '
                '"dry_run", "plan", "id", "title"}`, and streams `command`, `lines`, then `exit`, `state` and '
                "`plan`. An action that has a dry run starts only with the `plan` of that dry run."
            ),
        ),
        Route(
            "GET",
            "/api/v1/runs",
            _list_runs,
            "The actions that have started, and their results",
            _Document,
            details=(
                "Returns `is_signed_in`, and to a session the `runs` of actions. Each `state` is `running`, "
                "`waiting`, `finished`, `failed`, `outdated` or `unknown`."
            ),
        ),
        Route(
            "GET",
            "/api/v1/runs/{id}",
            _follow_run,
            "The output of an action",
            _Document,
            media=_EVENTS,
            details=("Streams the events of a run from its start. `DELETE` dismisses a run whose command has ended."),
        ),
        Route("DELETE", "/api/v1/runs/{id}", _dismiss_run, "Dismiss the result of an action", _Document),
        *(
            Route("GET", path, partial(_send_file, file), file.name, is_static=True)
            for path, file in files.items()
            if file.suffix in _TYPES
        ),
    ]


async def _overview(call: Call) -> EventStream:
    from kairos_app.builtin.dashboard.overview_feed import overview_events  # noqa: PLC0415 - unused on most agents

    return EventStream(overview_events(call.control), call.stopping)


async def _subnet_routes(call: Call) -> Response:
    from kairos_app.builtin.dashboard.subnet_routes import advertised_routes  # noqa: PLC0415 - unused on most agents

    host = call.control.job_host()
    return json_response(list(advertised_routes(host)) if host else [])


async def _list_actions(call: Call) -> Response:
    from kairos_app.builtin.dashboard.actions import list_actions  # noqa: PLC0415 - unused on most agents

    return await list_actions(call)


async def _run_action(call: Call) -> EventStream:
    from kairos_app.builtin.dashboard.actions import run_action  # noqa: PLC0415 - unused on most agents

    return await run_action(call)


async def _list_runs(call: Call) -> Response:
    from kairos_app.builtin.dashboard.actions import list_runs  # noqa: PLC0415 - unused on most agents

    return await list_runs(call)


async def _follow_run(call: Call) -> EventStream:
    from kairos_app.builtin.dashboard.actions import follow_run  # noqa: PLC0415 - unused on most agents

    return await follow_run(call)


async def _dismiss_run(call: Call) -> Response:
    from kairos_app.builtin.dashboard.actions import dismiss_run  # noqa: PLC0415 - unused on most agents

    return await dismiss_run(call)


async def _send_file(file: Path, _call: Call) -> Response:
    content = file.read_bytes()  # noqa: ASYNC240 - about 13 kB at most: faster than using a thread
    headers = {"Content-Security-Policy": POLICY, "Referrer-Policy": "no-referrer"}
    return Response(content, media_type=_TYPES[file.suffix], headers=headers)
