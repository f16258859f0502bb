import http.server
import json
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from kairos_app.api import agent_address
from kairos_app.api import client as client_module
from kairos_app.api.agent_address import Endpoint, find_endpoints
from kairos_app.api.client import ApiClient
from kairos_app.api.client_errors import HungAgentError, LeftError
from kairos_core.agent.state_directory import StateDirectory, left_mark
from kairos_core.errors import ConfigError, ControlError
from kairos_testing.ports import free_port
from kairos_testing.served import ServedNode


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("unix:///run/x.sock", "unix:///run/x.sock"),
        ("/run/x.sock", "unix:///run/x.sock"),
        ("127.0.0.1:8080", "http://127.0.0.1:8080"),
        ("http://localhost:81/", "http://localhost:81"),
        ("http://host", "http://host:80"),
        ("host", "http://host:8080"),
        ("[::1]:8080", "http://[::1]:8080"),
    ],
)
def test_each_endpoint_format_is_parsed(text: str, shown: str) -> None:
    assert str(Endpoint.parse(text)) == shown


@pytest.mark.parametrize(
    "text",
    ["", "unix://", "unix://x", "https://a:1", "ftp://a", "http://", "a:b", "a:70000", "http://a/api", "http://u@a"],
)
def test_the_error_for_an_invalid_endpoint_lists_the_valid_formats(text: str) -> None:
    with pytest.raises(ConfigError, match="write unix:///PATH or http://HOST:PORT"):
        Endpoint.parse(text)


def test_the_api_flag_takes_precedence_over_the_environment_and_the_defaults() -> None:
    environment = {"KAIROS_API": "a:1", "EDGEVPN_API": "b:2"}
    assert [str(each) for each in find_endpoints("c:3", environment)] == ["http://c:3"]
    assert [str(each) for each in find_endpoints(None, environment)] == ["http://a:1"]
    assert [str(each) for each in find_endpoints(None, {"EDGEVPN_API": "b:2", "KAIROS_API": ""})] == ["http://b:2"]
    assert [str(each) for each in find_endpoints(None, {})] == ["unix:///run/kairos/api.sock", "http://127.0.0.1:8080"]


def test_the_client_tries_the_socket_of_kairos_bridge_before_the_tcp_port(tmp_path: Path) -> None:
    environment, socket = {"XDG_RUNTIME_DIR": str(tmp_path)}, tmp_path / "kairos/api.sock"
    agent, port = find_endpoints(None, environment)
    socket.parent.mkdir()
    socket.touch()
    assert find_endpoints(None, environment) == (agent, Endpoint(str(socket), None), port)


@pytest.mark.parametrize("euid", [0, 1000])
def test_a_command_under_sudo_finds_the_bridge_of_the_calling_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, euid: int
) -> None:
    monkeypatch.setattr(agent_address, "USER_RUNTIMES", tmp_path)
    monkeypatch.setattr("os.geteuid", lambda: euid)
    (path := tmp_path / "4242/kairos/api.sock").parent.mkdir(parents=True)
    path.touch()
    assert (Endpoint(str(path), None) in find_endpoints(None, {"SUDO_UID": "4242"})) == (euid == 0)


@pytest.fixture
def defaults(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> ServedNode:
    """Point the default endpoints at the test's agent."""
    monkeypatch.setattr(agent_address, "DEFAULT_ENDPOINTS", (agent.unix, agent.tcp))
    monkeypatch.setattr(client_module, "TOKEN_FILE", str(agent.listen.token_file))
    return agent


def test_the_client_falls_back_to_tcp_with_the_token_if_the_socket_is_missing(defaults: ServedNode) -> None:
    Path(str(defaults.listen.socket)).unlink()
    defaults.control.config = "kind: Config\n"
    client = ApiClient(None, {})
    assert client.text("kubeconfig") == "kind: Config\n"
    assert client.put({"a": 1}, "ledger", "b", "k/ü")["key"] == "k/ü"
    client.delete("ledger", "b", "k/ü")
    assert "b" not in defaults.control.buckets


def test_an_authentication_error_says_where_to_find_the_api_token(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "TOKEN_FILE", "/nonexistent")
    with pytest.raises(ControlError, match=f"needs the API token. send .* {agent.listen.token_file}"):
        ApiClient(agent.tcp, {}).put(1, "ledger", "b", "k")
    assert ApiClient(agent.tcp, {"KAIROS_API_TOKEN": agent.token}).put(1, "ledger", "b", "k")["value"] == 1


def test_a_connection_error_lists_every_endpoint_that_was_tried(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    port = free_port()
    monkeypatch.setattr(agent_address, "DEFAULT_ENDPOINTS", (f"unix://{tmp_path}/no.sock", f"http://127.0.0.1:{port}"))
    monkeypatch.setattr(agent_address, "AGENT_STATE", str(tmp_path))
    (tmp_path / "identity").touch()
    with pytest.raises(ControlError) as caught:
        ApiClient(None, {}).get("status")
    assert str(caught.value) == (
        f"no agent answers at unix://{tmp_path}/no.sock (No such file or directory) or http://127.0.0.1:{port} "
        "(Connection refused). Is `kairos start` or `kairos bridge` running here? "
        "Set its endpoint with --api or $KAIROS_API."
    )


def test_the_connection_error_mentions_that_the_machine_has_left_its_network(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    state = StateDirectory(tmp_path / "state")
    state.identity()
    state.forget()
    monkeypatch.setattr(client_module, "LEFT_MARK", f"{state.path}/{Path(client_module.LEFT_MARK).name}")
    nobody = f"unix://{tmp_path}/no.sock"
    monkeypatch.setattr(agent_address, "DEFAULT_ENDPOINTS", (nobody, nobody))
    with pytest.raises(LeftError, match=r"^this machine has left its network\. .* kairos join"):
        ApiClient(None, {}).get("status")
    with pytest.raises(ControlError, match="no agent answers"):  # an explicit endpoint may be on another machine
        ApiClient(nobody, {}).get("status")


def test_a_revoked_machine_is_not_advised_to_run_kairos_join(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    state = StateDirectory(tmp_path / "state")
    state.forget(is_revoked=True)
    monkeypatch.setattr(client_module, "LEFT_MARK", str(left_mark(state.path)))
    monkeypatch.setattr(agent_address, "DEFAULT_ENDPOINTS", (f"unix://{tmp_path}/no.sock",) * 2)
    with pytest.raises(LeftError, match=r"^this machine was revoked.* install it again.*kairos admit") as caught:
        ApiClient(None, {}).get("status")
    assert "kairos join" not in str(caught.value)
    assert caught.value.remedy == "kairos uninstall --purge"


def test_a_hung_agent_gets_a_different_error_than_a_stopped_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 0.05)
    with socket.socket(socket.AF_UNIX) as hung:
        hung.bind(f"{tmp_path}/api.sock")
        hung.listen()
        with pytest.raises(HungAgentError, match="is hung or busy") as caught:
            ApiClient(f"unix://{tmp_path}/api.sock", {}).get("status")
    assert caught.value.remedy == "systemctl restart kairos"


@pytest.mark.parametrize("name", ["", "\udcff"])
def test_an_empty_or_non_utf8_path_segment_is_refused_before_sending(agent: ServedNode, name: str) -> None:
    with pytest.raises(ConfigError, match="on the command line"):
        ApiClient(agent.unix, {}).get("ledger", name)


class _OtherHandler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.seen = dict(self.headers)  # type: ignore[attr-defined]
        self.send_response(404 if "missing" in self.path else 200)
        self.end_headers()
        self.wfile.write(b'{"error": "text"}' if "missing" in self.path else b"<html>")

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def other_server() -> Iterator[http.server.HTTPServer]:
    with http.server.HTTPServer(("127.0.0.1", 0), _OtherHandler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_another_http_server_is_reported_as_not_a_kairos_agent(other_server: http.server.HTTPServer) -> None:
    client = ApiClient(f"127.0.0.1:{other_server.server_port}", {})
    for path in ("status", "missing"):
        with pytest.raises(ControlError, match=f"127.0.0.1:{other_server.server_port} is not a Kairos agent"):
            client.get(path)


def test_the_local_api_token_is_not_sent_to_other_machines(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    token_file = tmp_path / "token"
    token_file.write_text("mine\n")
    monkeypatch.setattr(client_module, "TOKEN_FILE", str(token_file))
    client = ApiClient("192.0.2.1:80", {})
    with socket.create_server(("127.0.0.1", 0)) as server:
        local = Endpoint.parse(f"127.0.0.1:{server.getsockname()[1]}")
        with closing(local.connection(1.0)) as connection:
            connection.connect()
            assert client._token(connection, Endpoint.parse("192.0.2.1:80")) is None
            assert client._token(connection, Endpoint.parse("unix:///x")) is None
            assert client._token(connection, local) == "mine"


def test_the_client_raises_an_error_when_the_event_stream_ends(agent: ServedNode) -> None:
    def stop_once_watched() -> None:
        until = time.monotonic() + 30
        while not agent.control.watchers and time.monotonic() < until:
            time.sleep(0.01)
        agent.stop.set()

    changes = ApiClient(agent.unix, {}).changes()
    stopper = threading.Thread(target=stop_once_watched)
    stopper.start()
    with pytest.raises(ControlError, match="ended the event stream"):
        next(changes)
    stopper.join()


def test_the_client_passes_on_the_agents_error_message_unchanged(agent: ServedNode) -> None:
    agent.control.refusal = ControlError("the bucket 'role' is closed. Ask its author.")
    with pytest.raises(ControlError, match=r"^the bucket 'role' is closed\. Ask its author\.$"):
        ApiClient(agent.unix, {}).put(json.loads("1"), "ledger", "role", "k")


def test_a_command_on_a_terminal_reports_that_it_waits_for_a_slow_agent(monkeypatch, capsys) -> None:
    monkeypatch.setattr(client_module, "SLOW_ANSWER", 0.01)
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 0.05)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(HungAgentError):
        ApiClient(f"127.0.0.1:{silent.getsockname()[1]}", {}).get("status")
    assert capsys.readouterr().err == "Still waiting for an answer\n"


@pytest.mark.parametrize(("subject", "printed"), [("pi-1", "Still waiting for pi-1\n"), ("", "")])
def test_slow_requests_name_their_work_once(monkeypatch, capsys, subject, printed) -> None:
    monkeypatch.setattr(client_module, "SLOW_ANSWER", 0.01)
    monkeypatch.setattr(client_module, "ANSWER_TIMEOUT", 0.05)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    with socket.create_server(("127.0.0.1", 0)) as silent, client_module.waiting_for(subject):
        client = ApiClient(f"127.0.0.1:{silent.getsockname()[1]}", {})
        for _ in range(2):
            with pytest.raises(HungAgentError):
                client.get("status")
    assert capsys.readouterr().err == printed


def test_a_silent_agent_is_reported_after_three_seconds_and_given_up_after_ten(monkeypatch, capsys) -> None:
    now = 0.0
    reported_at = []

    def time_out_at_once(readers, writers, errors, timeout):
        nonlocal now
        if "Still waiting" in capsys.readouterr().err:
            reported_at.append(now)
        now += timeout
        return [], [], []

    monkeypatch.setattr(client_module, "select", SimpleNamespace(select=time_out_at_once))
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(HungAgentError):
        ApiClient(f"127.0.0.1:{silent.getsockname()[1]}", {}).get("status")
    assert (reported_at, now) == ([3], 10)
