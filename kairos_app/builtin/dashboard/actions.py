"""The dashboard's actions: `kairos bridge` runs a `kairos` command from a fixed table for a signed-in browser."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from weakref import WeakKeyDictionary

from starlette.responses import Response

from kairos_app.api.route import Call, Refusal, json_response, read_body
from kairos_app.api.sse import EventStream
from kairos_app.builtin.dashboard.command_run import CommandRun
from kairos_app.cli.operator_key import read_operator_keys
from kairos_app.control.interface import Control
from kairos_core import ConfigError, DashboardAction, JobHost

_REASONS = {
    "agent": ("This page is served by an agent. Only the dashboard of `kairos bridge` can run commands.", ""),
    "no_key": ("The operator key is not on the machine that runs `kairos bridge`.", ""),
    "sign_in": ("To run commands from this page, sign in with this command:", "kairos dashboard"),
    "": ("", ""),
}
"""The message and the suggested command for each reason why a client cannot run actions."""

_running: WeakKeyDictionary[Control, set[asyncio.Task[None]]] = WeakKeyDictionary()


async def list_actions(call: Call) -> Response:
    """Return the actions of this bridge, and whether the client may run them."""
    reason = _obstacle(call)
    actions = {name: {"has_plan": action.has_plan} for name, action in _offered(call.control).items()}
    message, command = _REASONS[reason]
    return json_response(
        {"available": not reason, "reason": reason, "message": message, "command": command, "actions": actions}
    )


async def run_action(call: Call) -> EventStream:
    """Run an action or its dry run, and stream the output. Raises Refusal."""
    if reason := _obstacle(call):
        raise Refusal(403, reason, _REASONS[reason][0], command=_REASONS[reason][1] or None)
    name = call.parameters["name"]
    host = call.control.job_host()
    body = read_body(call)
    action = _offered(call.control).get(name)
    if action is None or host is None:
        raise Refusal(404, "not_found", f"this bridge has no action {name[:40]!a}")
    if not isinstance(body, dict) or not isinstance(values := body.get("arguments", {}), dict):
        raise Refusal(400, "bad_body", 'the body must be {"arguments": {NAME: TEXT}}')
    try:
        arguments = action.arguments(values, _config_file(host))
    except ValueError as error:
        raise Refusal(400, "bad_argument", str(error)) from None
    is_dry_run = bool(body.get("dry_run"))
    plan = None
    if is_dry_run:
        if not action.has_plan:
            raise Refusal(400, "bad_body", f"the action {name} has no dry run")
        arguments.append("--dry-run")
    elif action.checks_plan:
        plan = str(body.get("plan"))
    elif action.has_plan:
        arguments.append("--yes")
    run = CommandRun(arguments, host.api_socket, is_read_only=is_dry_run or action.is_read_only, plan=plan)
    return EventStream(run.events(_running.setdefault(call.control, set())), call.stopping)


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
