"""The dashboard's actions: `kairos bridge` runs a `kairos` command from a fixed table for a signed-in browser."""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from weakref import WeakKeyDictionary

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, json_response, read_body
from kairos_app.api.sse import EventStream
from kairos_app.builtin.dashboard.action_run import ActionRun, Request, State
from kairos_app.builtin.dashboard.overview import CABLE
from kairos_app.cli.operator_key import read_operator_keys
from kairos_app.control.interface import Control
from kairos_core import ConfigError, DashboardAction, JobHost

MAX_RUNNING = 8
"""Commands that run at the same time."""

MAX_KEPT = 20
"""Results that stay until the user dismisses them. A further one replaces the oldest."""

MAX_TITLE = 200
"""Characters that are kept of a run's title."""

_REASONS = {
    "agent": ("This page is served by an agent. Only the dashboard of `kairos bridge` can run commands.", ""),
    "no_key": ("The operator key is not on the machine that runs `kairos bridge`.", ""),
    "sign_in": ("To run commands from this page, sign in with this command:", "kairos dashboard"),
    "": ("", ""),
}
"""The message and the suggested command for each reason why a client cannot run actions."""

_runs: WeakKeyDictionary[Control, dict[str, ActionRun]] = WeakKeyDictionary()


async def list_actions(call: Call) -> Response:
    """Return the actions of this bridge, and whether the client may run them."""
    reason = _obstacle(call)
    actions = {name: {"has_plan": action.has_plan} for name, action in _offered(call.control).items()}
    message, command = _REASONS[reason]
    return json_response(
        {"available": not reason, "reason": reason, "message": message, "command": command, "actions": actions}
    )


async def run_action(call: Call) -> EventStream:
    """Start an action or its dry run, and stream the output. Raises Refusal."""
    if reason := _obstacle(call):
        raise Refusal(403, reason, _REASONS[reason][0], command=_REASONS[reason][1] or None)
    name = call.parameters["name"]
    control = call.control
    host = control.job_host()
    action = _offered(control).get(name)
    if action is None or host is None:
        raise Refusal(404, "not_found", f"this bridge has no action {name[:40]!a}")
    request = _read_request(call, action, host)
    runs = _runs.setdefault(control, {})
    if request.id in runs:
        raise Refusal(409, "exists", "this action has already started")
    if sum(each.state is State.RUNNING for each in runs.values()) >= MAX_RUNNING:
        raise Refusal(409, "busy", f"the dashboard already runs {MAX_RUNNING} commands", "close a log, and try again")
    ended = [each.request.id for each in runs.values() if each.task.done()]
    for old in ended[:-MAX_KEPT]:
        del runs[old]
    run = runs[request.id] = ActionRun(request, host.api_socket, lambda: control.status().verdict.check != CABLE)
    if request.is_read_only:
        run.task.add_done_callback(lambda _: runs.pop(request.id, None))
    return EventStream(run.events(), call.stopping)


async def list_runs(call: Call) -> Response:
    """Return whether the client is signed in, and if so, the changes that have started and are not dismissed."""
    runs = [each.describe() for each in _visible_runs(call).values()]
    return json_response({"is_signed_in": call.is_signed_in, "runs": runs})


async def follow_run(call: Call) -> EventStream:
    """Stream the output of a run from its start. Raises Refusal."""
    return EventStream(_find_run(call).events(), call.stopping)


async def dismiss_run(call: Call) -> Response:
    """Forget a run whose command has ended. Raises Refusal."""
    run = _find_run(call)
    if run.state is State.RUNNING:
        raise Refusal(409, "busy", "the action is still running")
    run.task.cancel()
    del _runs[call.control][run.request.id]
    return json_response(run.describe())


def _visible_runs(call: Call) -> dict[str, ActionRun]:
    runs = _runs.get(call.control, {}) if call.is_signed_in else {}
    return {key: run for key, run in runs.items() if not run.request.is_read_only}


def _find_run(call: Call) -> ActionRun:
    if run := _visible_runs(call).get(call.parameters["id"]):
        return run
    raise Refusal(404, "not_found", "this bridge has no such run, or you are not signed in")


def _read_request(call: Call, action: DashboardAction, host: JobHost) -> Request:
    body = read_body(call)
    if not isinstance(body, dict) or not isinstance(values := body.get("arguments", {}), dict):
        raise Refusal(400, "bad_body", 'the body must be {"arguments": {NAME: TEXT}}')
    try:
        arguments = action.arguments(values, _config_file(host))
    except ValueError as error:
        raise Refusal(400, "bad_argument", str(error)) from None
    is_dry_run = bool(body.get("dry_run"))
    if is_dry_run and not action.has_plan:
        raise Refusal(400, "bad_body", f"the action {action.name} has no dry run")
    return Request(
        id=str(body.get("id") or secrets.token_hex(8)),
        title=str(body.get("title") or action.name)[:MAX_TITLE],
        action=action,
        values=values,
        arguments=arguments,
        is_dry_run=is_dry_run,
        plan=str(body.get("plan")),
    )


def _obstacle(call: Call) -> str:
    """Return the reason why a client cannot run actions, or "" if it can."""
    host = call.control.job_host()
    if host is None or not call.control.dashboard_actions():
        return "agent"
    try:
        if host.operator is not None and all(key.peer_id != host.operator for key in read_operator_keys()):
            return "no_key"
    except ConfigError:
        return "no_key"
    return "" if call.is_signed_in else "sign_in"


def _offered(control: Control) -> Mapping[str, DashboardAction]:
    """Return the actions that can work in this network and with this bridge's options, by name."""
    host = control.job_host()
    return {
        action.name: action
        for action in control.dashboard_actions()
        if host is not None
        and (host.operator is not None or not action.needs_key)
        and ("{config}" not in action.command or _config_file(host))
    }


def _config_file(host: JobHost) -> str:
    """Return the bridge's cloud-config file, or "" unless there is exactly one and it still exists."""
    return host.config_paths[0] if len(host.config_paths) == 1 and os.path.isfile(host.config_paths[0]) else ""
