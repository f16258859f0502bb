"""The API routes that create a sign-in link for the dashboard, and exchange its code; see `sessions.py`."""

from __future__ import annotations

from starlette.requests import Request
from starlette.responses import Response

from kairos_app.api.auth import is_local, is_remote
from kairos_app.api.route import Call, Refusal, Route, json_response, read_body
from kairos_app.api.sessions import Caller, Sessions

SESSION_PATH = "/api/v1/session"


def identify(sessions: Sessions, request: Request, route: Route) -> Caller:
    """Verify the sign-in code or session of a TCP request, if it has one. Raises Refusal (403)."""
    if is_local(request.scope):
        return Caller(sessions, is_local=True, grant=None)
    grant = sessions.find(request)
    if grant is None or not (grant.is_session or route.path == SESSION_PATH):
        return Caller(sessions, is_local=False, grant=None)
    if is_remote(request) or not grant.allows(request):
        message = "this sign-in works only for the user who ran `kairos dashboard`, and only on the same machine"
        raise Refusal(403, "other_user", message)
    return Caller(sessions, is_local=False, grant=grant)


async def _create_link(call: Call) -> Response:
    if call.caller is None or not call.caller.is_local:
        advice = "run `kairos dashboard` as the user of `kairos bridge`, or with sudo"
        raise Refusal(403, "sign_in", "a sign-in link is available only through the Unix socket", advice)
    match read_body(call):
        case {"uid": int(uid)}:
            sessions = call.caller.sessions
            return json_response({"url": f"{sessions.dashboard_url()}#code={sessions.new_code(uid)}"})
    raise Refusal(400, "bad_body", 'the body must be {"uid": NUMBER}')


async def _create_session(call: Call) -> Response:
    caller = call.caller
    if caller and caller.grant and not caller.grant.is_session and (token := caller.sessions.exchange(caller.grant)):
        return json_response({"token": token})
    raise Refusal(403, "sign_in", "the request has no unused sign-in code", command="kairos dashboard")


OPERATIONS = (
    Route(
        "POST",
        "/api/v1/sign-in-links",
        _create_link,
        "Create a sign-in link",
        dict[str, str],
        dict[str, int],
        details='Works only on the socket. It accepts `{"uid"}`, and returns a `url` with a single-use code.',
    ),
    Route(
        "POST",
        SESSION_PATH,
        _create_session,
        "Exchange a sign-in code for a session token",
        dict[str, str],
        details=(
            "Takes the code of a sign-in link as its token, and returns a session `token`. The local user "
            "who has signed in can send it instead of the API token."
        ),
    ),
)
