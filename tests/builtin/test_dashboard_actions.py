"""Signing in to the dashboard, and its actions: real `kairos` processes against the real API server of a fake node."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from kairos_app.api import sessions
from kairos_app.api.agent_address import Endpoint
from kairos_app.api.socket_owner import socket_owner
from kairos_app.builtin.dashboard import action_run, actions, command_run
from kairos_app.builtin.dashboard.command import dashboard
from kairos_app.cli import kairos
from kairos_app.cli.operator_key import format_phrase
from kairos_core import ActionParameter, ControlError, DashboardAction, Finding, Identity, Severity
from kairos_core.registry.registry import load_plugins
from kairos_testing.jobs import FakeJobHost
from kairos_testing.served import ServedNode

pytestmark = pytest.mark.integration

INSTALLED = {each.name: each for offer in load_plugins().offers("actions").values() for each in offer.create()}


def follow_value(get: Callable[..., Any], values: Mapping[str, str]) -> Iterator[str]:
    while str(get("ledger", "values", values["key"])["value"]) == values["value"]:
        yield f"still {values['value']}"
    raise ControlError("another value has won")


ENTRY = (ActionParameter("key"), ActionParameter("value", ".+"))
ADDED = (
    DashboardAction("put-and-follow", "ledger set values", ENTRY, follow=follow_value),
    DashboardAction("planned", "planned", has_plan=True),
    DashboardAction("put", "ledger set values", ENTRY),
    DashboardAction("follow", "ledger watch", is_read_only=True),
    DashboardAction("ask", "cluster new-generation", checks_plan=True),
    DashboardAction("ask-without-plan", "cluster new-generation"),
)
PUT = {"arguments": {"key": "colour", "value": "1"}}
NOBODY = {"arguments": {"node": "nobody", "role": "worker"}, "dry_run": True}
SEED = b"o" * 32

PLANNED = """
import os, sys
from kairos_app.cli.progress import as_progress
print(as_progress(f"waiting in the process {os.getpid()}"))
print(open(sys.argv[1]).read())
if "--dry-run" not in sys.argv:
    print("done")
"""


class Bridge:
    """Makes a fake node offer actions, and sends the requests of a browser."""

    def __init__(self, node: ServedNode, directory: Path) -> None:
        self.node, self.host = node, FakeJobHost(directory)
        self.host.api_socket, self.host.operator = node.listen.socket, None
        node.control.job_host = lambda: self.host
        node.control.dashboard_actions = lambda: (*INSTALLED.values(), *ADDED)
        self.token = self.ask("POST", "session", self.code()).json["token"]

    def code(self, uid: int = 0) -> str:
        url = self.node.ask("POST", "/api/v1/sign-in-links", json.dumps({"uid": uid}).encode()).json["url"]
        return url.removeprefix(f"{self.node.tcp}/#code=")

    def ask(self, method: str, path: str, token: str, body: object = None, **headers: str):
        headers["Authorization"] = f"Bearer {token}"
        return self.node.ask(method, f"/api/v1/{path}", json.dumps(body).encode(), headers=headers, tcp=True)

    @contextmanager
    def start(self, name: str, body: object) -> Iterator[Iterator[dict[str, Any]]]:
        with closing(Endpoint.parse(self.node.tcp).connection(60)) as connection:
            headers = {"Authorization": f"Bearer {self.token}"}
            connection.request("POST", f"/api/v1/actions/{name}", json.dumps(body), headers)
            with connection.getresponse() as response:
                assert response.status == 200, response.read()
                yield (json.loads(line[6:]) for line in response if line.startswith(b"data: "))

    def run(self, name: str, body: object) -> tuple[int, list[str]]:
        with self.start(name, body) as stream:
            events = list(stream)
        return events[-1]["exit"], [line for event in events for line in event.get("lines", ())]

    def runs(self) -> list[dict[str, str]]:
        return self.ask("GET", "runs", self.token).json["runs"]

    def children(self) -> list[Path]:
        """Return the processes that were started for this bridge."""
        found = []
        for file in Path("/proc").glob("[0-9]*/environ"):
            try:
                found += [file] * (f"KAIROS_API={self.node.unix}\0".encode() in file.read_bytes())
            except OSError:
                continue
        return found


@pytest.fixture
def bridge(agent: ServedNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Bridge:
    monkeypatch.setenv("KAIROS_OPERATOR_KEY", str(tmp_path / "operator.key"))
    return Bridge(agent, tmp_path)


@pytest.fixture
def planned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Replaces `kairos` with a program whose plan is the text of the returned file."""
    plan = tmp_path / "plan"
    program = (sys.executable, "-c", PLANNED, str(plan))
    start = command_run.child_process
    monkeypatch.setattr(command_run, "child_process", lambda *words, **options: start(*program, *words, **options))
    return plan


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_a_signed_in_browser_runs_the_real_command_without_a_shell(bridge: Bridge) -> None:
    text = '"$(id); {config}"'
    assert bridge.run("put", {"arguments": {"key": "colour", "value": text}})[0] == 0
    assert bridge.node.control.value("values", "colour") == text.strip('"')


def test_the_page_receives_the_error_and_the_exit_code_of_a_failed_command(bridge: Bridge) -> None:
    code, lines = bridge.run("set-role", NOBODY)
    assert (code, "nobody" in lines[-1]) == (1, True)


def test_the_api_token_the_unix_socket_and_an_unused_code_cannot_run_actions(bridge: Bridge) -> None:
    assert bridge.ask("POST", "actions/put", bridge.node.token, PUT).code == "sign_in"
    assert bridge.node.ask("POST", "/api/v1/actions/put", json.dumps(PUT).encode()).code == "sign_in"
    assert bridge.ask("POST", "actions/put", bridge.code(), PUT).code == "token_needed"
    assert bridge.ask("GET", "actions", bridge.node.token).json["command"] == "kairos dashboard"
    assert bridge.ask("GET", "actions", bridge.token).json["available"]


@pytest.mark.parametrize("path", ["sign-in-links", "session"])
def test_api_tokens_and_session_tokens_cannot_be_used_to_sign_in_again(bridge: Bridge, path: str) -> None:
    for token in (bridge.node.token, bridge.token):
        assert bridge.ask("POST", path, token, {"uid": 0}).code == "sign_in"


@pytest.mark.parametrize("headers", [{"Origin": "http://a.test"}, {"Sec-Fetch-Site": "same-site"}, {"Host": "a.test"}])
def test_a_page_of_another_site_cannot_run_actions(bridge: Bridge, headers: dict[str, str]) -> None:
    assert bridge.ask("POST", "actions/put", bridge.token, PUT, **headers).status == 403


def test_a_sign_in_code_works_once_and_expires(bridge: Bridge, monkeypatch: pytest.MonkeyPatch) -> None:
    code = bridge.code()
    assert [bridge.ask("POST", "session", code).status for _ in range(2)] == [200, 401]
    monkeypatch.setattr(sessions, "CODE_LIFETIME", 0)
    assert bridge.ask("POST", "session", bridge.code()).status == 401


def test_too_many_sign_in_codes_invalidate_the_oldest_code_but_not_sessions(bridge: Bridge) -> None:
    codes = [bridge.code() for _ in range(sessions.MAX_GRANTS + 1)]
    assert [bridge.ask("POST", "session", code).status for code in codes[:2]] == [401, 200]
    assert bridge.ask("PUT", "ledger/values/colour", bridge.token, 1).status == 200


@pytest.mark.system
def test_another_local_user_cannot_use_a_sign_in_code_or_a_session_token(bridge: Bridge) -> None:
    def post(uid: int, path: str, token: str) -> dict[str, Any]:
        request = f"POST /api/v1/{path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n"
        script = f"exec 3<>/dev/tcp/127.0.0.1/{bridge.node.port}; cat >&3; cat <&3"
        done = subprocess.run(["bash", "-c", script], input=request.encode(), capture_output=True, check=True, user=uid)
        return json.loads(done.stdout.partition(b"\r\n\r\n")[2])

    code = bridge.code(uid=4242)
    assert post(4243, "session", code)["error"]["code"] == "other_user"
    token = post(4242, "session", code)["token"]
    assert post(4243, "actions/put", token)["error"]["code"] == "other_user"
    assert post(4242, "actions/put", token)["error"]["code"] == "bad_body"


def test_the_socket_owner_lookup_returns_no_user_for_a_closed_connection() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        addresses = client.getsockname(), server.getsockname()
        assert socket_owner(*addresses) == Path("/proc/self").stat().st_uid
        client.close()
        assert socket_owner(*addresses) is None


def test_dashboard_actions_require_the_operator_key_if_the_network_has_one(bridge: Bridge, tmp_path: Path) -> None:
    assert "revoke" not in bridge.ask("GET", "actions", bridge.token).json["actions"]
    bridge.host.operator = Identity(SEED).peer_id
    (tmp_path / "operator.key").write_text(format_phrase(b"x" * 32))
    assert bridge.ask("POST", "actions/put", bridge.token, PUT).code == "no_key"
    (tmp_path / "operator.key").write_text(format_phrase(SEED))
    answer = bridge.ask("GET", "actions", bridge.token).json
    assert (answer["available"], answer["actions"]["revoke"]) == (True, {"has_plan": True})


def test_adding_a_machine_needs_the_bridges_configuration_file(bridge: Bridge, tmp_path: Path) -> None:
    """Without the file, `kairos deploy` would create a new cluster."""
    bridge.host.config_paths = [str(tmp_path / "kairos.yaml")]
    assert bridge.ask("POST", "actions/add-machine", bridge.token, {"arguments": {"host": "a"}}).status == 404
    (tmp_path / "kairos.yaml").touch()
    assert "add-machine" in bridge.ask("GET", "actions", bridge.token).json["actions"]


@pytest.mark.parametrize(
    "arguments",
    [{}, {"key": "a b", "value": "1"}, {"key": "a", "value": "1", "api": "x"}, [], {"key": "a", "value": 1}]
    + [{"key": "a", "value": value} for value in ("--help", "a\nb", "a\0b", "\ud800", "a" * 1001)],
    ids=lambda each: ascii(each)[:40],
)
def test_invalid_arguments_are_refused(bridge: Bridge, arguments: object) -> None:
    assert bridge.ask("POST", "actions/put", bridge.token, {"arguments": arguments}).status == 400


def test_a_dry_run_is_refused_for_a_command_that_has_none(bridge: Bridge) -> None:
    assert bridge.ask("POST", "actions/put", bridge.token, {**PUT, "dry_run": True}).status == 400


def test_closing_the_page_stops_a_read_only_command_but_not_a_change(bridge: Bridge) -> None:
    for name, body in (("follow", {}), ("put", PUT)):
        with bridge.start(name, body):
            until(bridge.children)
        until(lambda: not bridge.children())
    assert bridge.node.control.value("values", "colour") == 1


def test_the_number_of_running_commands_is_limited(bridge: Bridge, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(actions, "MAX_RUNNING", 1)
    with ExitStack() as stack:
        next(stack.enter_context(bridge.start("follow", {})))
        assert bridge.ask("POST", "actions/put", bridge.token, PUT).code == "busy"
    until(lambda: not bridge.children())


def test_the_output_of_a_command_is_limited(bridge: Bridge, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_run, "MAX_LINE", 5)
    monkeypatch.setattr(command_run, "MAX_OUTPUT", 1)
    code, lines = bridge.run("set-role", NOBODY)
    assert (code, lines[0], "the rest is not shown" in lines[-1]) == (1, "Error", True)


@pytest.mark.parametrize("handler", [signal.default_int_handler, signal.SIG_IGN], ids=["SIGINT", "SIGKILL"])
def test_a_command_is_stopped_at_the_time_limit(bridge: Bridge, monkeypatch: pytest.MonkeyPatch, handler) -> None:
    monkeypatch.setattr(action_run, "TIME_LIMIT", 0.2)
    previous = signal.signal(signal.SIGINT, handler)  # the command inherits an ignored signal
    try:
        code, lines = bridge.run("follow", {})
    finally:
        signal.signal(signal.SIGINT, previous)
    assert (code, "was stopped" in lines[-1], bridge.children()) == (1, True, [])


def test_a_confirmation_prompt_is_declined_if_the_changes_differ_from_the_preview(bridge: Bridge) -> None:
    code, lines = bridge.run("ask", {"plan": "another plan"})
    assert (code, any("The plan differs" in line for line in lines)) == (1, True), lines


def test_a_question_that_the_page_cannot_answer_offers_no_choice(bridge: Bridge) -> None:
    code, lines = bridge.run("ask-without-plan", {})
    assert (code, "Abandon the cluster?" in lines) == (1, True), lines


def test_a_confirmed_plan_may_differ_in_ages_and_progress_but_in_nothing_else(bridge: Bridge, planned: Path) -> None:
    planned.write_text("restore the backup a1 (1 min ago)")
    with bridge.start("planned", {"dry_run": True}) as events:
        confirmed = {"plan": list(events)[-1]["plan"]}
    planned.write_text("restore the backup b2 (1 min ago)")
    code, lines = bridge.run("planned", confirmed)
    assert (code, "done" in lines, "The plan differs" in lines[-1]) == (1, False, True)
    planned.write_text("restore the backup a1 (2 min ago)")
    assert bridge.run("planned", confirmed)[1][-1] == "done"
    assert [each["state"] for each in bridge.runs()] == ["outdated", "finished"]


def test_a_run_waits_for_the_work_of_its_command_and_stays_until_it_is_dismissed(bridge: Bridge) -> None:
    with bridge.start("put-and-follow", {**PUT, "id": "one", "title": "Paint it"}):
        pass
    until(lambda: bridge.runs() == [{"id": "one", "title": "Paint it", "state": "waiting", "message": "still 1"}])
    assert bridge.ask("POST", "actions/put", bridge.token, {**PUT, "id": "one"}).code == "exists"
    assert bridge.ask("GET", "runs", bridge.node.token).json == {"is_signed_in": False, "runs": []}
    assert bridge.ask("GET", "runs/one", bridge.node.token).status == 404

    bridge.ask("PUT", "ledger/values/colour", bridge.token, 2)
    until(lambda: bridge.runs()[0]["state"] == "failed")
    assert b"Error: another value has won" in bridge.ask("GET", "runs/one", bridge.token).body
    assert bridge.ask("DELETE", "runs/one", bridge.token).status == 200
    assert bridge.runs() == []


def test_a_failure_on_a_bridge_that_is_cut_off_has_an_unknown_result(bridge: Bridge) -> None:
    bridge.run("ask", {"plan": "another plan"})
    bridge.run("backup", {})
    bridge.node.control.change(verdict=Finding("cable", Severity.WRONG, "this machine is cut off"))
    bridge.run("backup", {})
    assert [each["state"] for each in bridge.runs()] == ["outdated", "failed", "unknown"]


@pytest.mark.parametrize("action", INSTALLED.values(), ids=INSTALLED)
def test_no_action_skips_its_plan_or_the_wait_for_its_result(action: DashboardAction) -> None:
    options = {name for each in find_command(action)[0].params for name in each.opts}
    assert "--no-wait" not in action.command
    has_dry_run = "--dry-run" in options and action.name != "add-machine"  # that of `deploy` is only for adoptions
    assert action.has_plan == has_dry_run


def find_command(action: DashboardAction) -> tuple[click.Command, list[str]]:
    """Return an action's command, and its fixed arguments."""
    command, words = kairos, action.command.split()
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    return command, words


@pytest.mark.parametrize("action", INSTALLED.values(), ids=INSTALLED)
def test_each_action_names_an_existing_command_and_existing_options(action: DashboardAction) -> None:
    command, words = find_command(action)
    for each in action.parameters:
        words += map(each.template.format, each.pattern.split("|") if each.template == "--{}" else ["x"])
    used = {word.partition("=")[0] for word in words + ["--dry-run", "--yes"] * action.has_plan if word[0] == "-"}
    assert used <= {name for each in command.params for name in (*each.opts, *each.secondary_opts)}


@pytest.mark.filterwarnings("ignore:subprocess:ResourceWarning")
def test_kairos_dashboard_opens_a_link_with_a_single_use_code(bridge: Bridge, tmp_path: Path) -> None:
    opened, environment = tmp_path / "opened", {"SUDO_UID": None}
    environment["BROWSER"] = f"sh -c 'echo \"$0\" >{opened}' %s"
    result = CliRunner().invoke(dashboard, ["--api", bridge.node.unix], env=environment)
    until(lambda: opened.exists() and opened.read_text())
    assert opened.read_text() == result.stdout
    code = result.stdout.strip().removeprefix(f"{bridge.node.tcp}/#code=")
    assert [bridge.ask("POST", "session", code).status for _ in range(2)] == [200, 401]
