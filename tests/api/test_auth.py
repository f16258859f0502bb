"""Access control over TCP: other web sites, other users, other machines, and slow or oversized requests."""

import json
import os
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from starlette.datastructures import Headers
from starlette.requests import Request

from kairos_app.api import app, connection
from kairos_app.api.auth import MAX_REQUEST_BODY, Authenticator, host_name, make_guard
from kairos_app.api.route import Refusal, Route
from kairos_core.registry.registry import load_plugins
from kairos_testing.served import ServedNode, served_node


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:8080", "127.0.0.1.evil.example", "", "localhost.", "[::2]"]
)
def test_a_tcp_request_with_an_unknown_host_header_is_refused(shared_agent: ServedNode, host: str) -> None:
    answer = shared_agent.ask("GET", "/api/v1/status", tcp=True, headers={"Host": host})
    assert (answer.status, answer.code) == (403, "bad_host")


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:8080", "127.0.0.1", "127.0.0.1:1", "[::1]", "[::1]:8080"])
def test_loopback_host_headers_are_accepted(shared_agent: ServedNode, host: str) -> None:
    assert shared_agent.ask("GET", "/api/v1/status", tcp=True, headers={"Host": host}).status == 200


def test_a_request_without_a_host_is_refused_over_tcp(shared_agent: ServedNode) -> None:
    assert b"403" in _exchange(shared_agent, b"GET /api/v1/status HTTP/1.0\r\n\r\n").splitlines()[0]


def test_any_host_header_is_accepted_over_the_unix_socket(shared_agent: ServedNode) -> None:
    assert shared_agent.ask("GET", "/api/v1/status", headers={"Host": "x"}).status == 200


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://evil.example"},
        {"Origin": "null"},
        {"Origin": "https://localhost"},
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
    ],
)
def test_a_cross_site_request_is_refused(shared_agent: ServedNode, headers: dict[str, str]) -> None:
    answer = shared_agent.ask("GET", "/api/v1/status", tcp=True, headers={"Host": "localhost", **headers})
    assert (answer.status, answer.code) == (403, "cross_site")


def test_a_same_origin_request_is_accepted(shared_agent: ServedNode) -> None:
    headers = {"Host": "localhost:8080", "Origin": "http://localhost:8080", "Sec-Fetch-Site": "same-origin"}
    assert shared_agent.ask("GET", "/api/v1/status", tcp=True, headers=headers).status == 200


WRITES = [(each.method, each.path) for each in app.route_table(load_plugins()) if each.method != "GET"]


@pytest.mark.parametrize(("method", "path"), [*WRITES, ("GET", "/api/v1/kubeconfig"), ("HEAD", "/api/v1/kubeconfig")])
def test_writing_or_reading_secrets_over_tcp_requires_the_api_token(agent: ServedNode, method: str, path: str) -> None:
    agent.control.config = "secret"
    before = json.dumps(agent.control.buckets)
    for authorization in (None, "", "Bearer", "Bearer x", f"Basic {agent.token}", f"Bearer {agent.token}x", "Bearer é"):
        headers = {} if authorization is None else {"Authorization": authorization}
        answer = agent.ask(method, path, b"1", headers=headers, tcp=True)
        assert answer.status == 401
        assert answer.headers["www-authenticate"].startswith("Bearer")
        assert b"secret\n" not in answer.body
        assert agent.token.encode() not in answer.body
    assert json.dumps(agent.control.buckets) == before
    assert agent.control.roles == {}


def test_a_write_with_the_token_succeeds_over_tcp(agent: ServedNode) -> None:
    headers = {"Authorization": f"Bearer {agent.token}"}
    assert agent.ask("PUT", "/api/v1/ledger/b/k", b"1", headers=headers, tcp=True).status == 200
    assert agent.control.buckets["b"] == {"k": 1}


@pytest.mark.parametrize(("user", "prefix"), [(0, "sudo "), (1000, "")])
@pytest.mark.parametrize("directory", ["own", "it's $HOME; *", "-n"])
def test_an_authentication_error_suggests_a_command_that_prints_the_api_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str, user: int, prefix: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with served_node(Path(directory)) as agent, monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        command = agent.ask("GET", "/api/v1/kubeconfig", tcp=True).json["error"]["command"]
        assert command.startswith(f"{prefix}cat ")
        printed = subprocess.check_output(["sh", "-c", command.removeprefix(prefix)], cwd="/", text=True)
        assert printed.strip() == agent.token


def test_proxy_headers_do_not_bypass_the_token_check(shared_agent: ServedNode) -> None:
    for name in ("X-Forwarded-For", "X-Real-IP", "Forwarded", "X-Forwarded-Host"):
        assert shared_agent.ask("GET", "/api/v1/kubeconfig", headers={name: "127.0.0.1"}, tcp=True).status == 401


def test_each_server_start_generates_a_new_api_token(tmp_path: Path) -> None:
    first, second = make_guard(tmp_path, "127.0.0.1", ()), make_guard(tmp_path, "127.0.0.1", ())
    assert first.token != second.token
    assert len(first.token) >= 43
    assert first.token not in repr(first)


def test_reading_requires_the_api_token_on_a_non_loopback_listener() -> None:
    operation = Route("GET", "/x", None, "")  # type: ignore[arg-type]
    for address, is_open in (("127.0.0.1", True), ("::1", True), ("0.0.0.0", False), ("192.0.2.1", False)):
        guard = make_guard(Path("t"), address, ())
        assert guard.open_reads is is_open
        if not is_open:
            with pytest.raises(Refusal):
                guard.check_token(operation, Request({"type": "http", "headers": []}))
            headers = [(b"authorization", f"bearer {guard.token}".encode())]
            guard.check_token(operation, Request({"type": "http", "headers": headers}))


def test_configured_names_and_the_bound_address_are_accepted_as_hosts() -> None:
    guard = make_guard(Path("t"), "192.0.2.1", ("Edge.Example",))
    for host in ("edge.example", "EDGE.example:80", "192.0.2.1:8080"):
        guard.check_origin(Headers({"host": host}))
    assert "[fd00::1]" in make_guard(Path("t"), "fd00::1", ()).hosts


@pytest.mark.parametrize("bound_to", ["0.0.0.0", "::"])
def test_a_wildcard_listener_accepts_any_ip_address_in_the_host_header(bound_to: str) -> None:
    guard = make_guard(Path("t"), bound_to, ())
    for host in ("192.0.2.1:8080", "[fd00::1]:8080", "localhost"):
        guard.check_origin(Headers({"host": host}))
    for headers in ({"host": "192.0.2.1.evil.example"}, {"host": "192.0.2.1", "origin": "http://192.0.2.66"}):
        with pytest.raises(Refusal):
            guard.check_origin(Headers(headers))


@pytest.mark.parametrize(
    ("header", "name"),
    [("a:80", "a"), ("A", "a"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]"), ("a:", "a"), ("a:b", "a:b"), ("", "")],
)
def test_the_port_is_stripped_from_a_host_header(header: str, name: str) -> None:
    assert host_name(header) == name


def test_a_second_host_header_with_a_foreign_name_is_refused() -> None:
    headers = Headers(raw=[(b"host", b"localhost"), (b"host", b"evil")])
    with pytest.raises(Refusal):
        Authenticator("t", Path("f")).check_origin(headers)


def test_a_route_can_accept_a_larger_body_than_the_others(agent: ServedNode) -> None:
    path = f"/api/v1/blobs/{'0' * 64}"
    assert agent.ask("PUT", path, b" " * (1 << 20)).status != 413
    head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {(1 << 20) + 1}\r\n\r\n".encode()
    assert b" 413 " in _exchange(agent, head, tcp=False).splitlines()[0]


def test_an_oversized_body_is_refused_with_or_without_content_length(agent: ServedNode) -> None:
    announced = agent.ask("PUT", "/api/v1/ledger/b/k", b'"' + b"x" * MAX_REQUEST_BODY + b'"')
    assert (announced.status, announced.code) == (413, "too_large")
    chunks = b"".join(b"4000\r\n" + b"x" * 0x4000 + b"\r\n" for _ in range(5)) + b"0\r\n\r\n"
    head = b"PUT /api/v1/ledger/b/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    assert b" 413 " in _exchange(agent, head + chunks, tcp=False).splitlines()[0]
    assert "b" not in agent.control.buckets


def test_a_body_at_the_size_limit_is_accepted(agent: ServedNode) -> None:
    assert agent.ask("PUT", "/api/v1/ledger/b/k", b'"' + b"x" * (MAX_REQUEST_BODY - 2) + b'"').status == 200


def test_a_huge_content_length_is_refused_without_reading_the_body(agent: ServedNode) -> None:
    head = b"PUT /api/v1/ledger/b/k HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999999\r\n\r\n"
    assert b" 413 " in _exchange(agent, head, tcp=False).splitlines()[0]


@pytest.mark.parametrize("start", [b"", b"GET /api/v1/sta", b"PUT /api/v1/ledger/b/k HTTP/1.1\r\nHost: localhost\r\n"])
def test_an_incomplete_request_is_disconnected_after_the_timeout(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch, start: bytes
) -> None:
    monkeypatch.setattr(connection, "SLOW_REQUEST", 0.2)
    began = time.monotonic()
    assert _exchange(agent, start) == b""
    assert time.monotonic() - began < 5


def test_slowly_arriving_bytes_do_not_extend_the_request_deadline(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "SLOW_REQUEST", 0.3)
    with socket.create_connection(("127.0.0.1", agent.port)) as client:
        client.settimeout(0.02)
        began = time.monotonic()
        while not _is_cut_off(client):
            assert time.monotonic() - began < 5


def _is_cut_off(client: socket.socket) -> bool:
    try:
        client.send(b"G")
        return client.recv(1) == b""
    except TimeoutError:
        return False
    except OSError:
        return True


def test_a_body_that_trickles_in_is_answered_with_408(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "SLOW_WRITER", 0.2)
    head = b"PUT /api/v1/ledger/b/k HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\nConnection: close\r\n\r\n1"
    assert b" 408 " in _exchange(agent, head, tcp=False).splitlines()[0]


def test_invalid_http_gets_an_error_response_with_an_error_code(shared_agent: ServedNode) -> None:
    answer = _exchange(shared_agent, b"\x16\x03\x01 nonsense\r\n\r\n")
    assert b" 400 " in answer.splitlines()[0]
    assert json.loads(answer.split(b"\r\n\r\n", 1)[1])["error"]["code"] == "bad_request"


def test_oversized_incomplete_headers_are_refused(shared_agent: ServedNode) -> None:
    flood = b"GET / HTTP/1.1\r\nHost: localhost\r\n" + b"X: " + b"y" * 40000
    assert b" 400 " in _exchange(shared_agent, flood).splitlines()[0]


@pytest.mark.parametrize("tcp", [False, True])
def test_oversized_complete_headers_are_refused_with_431(shared_agent: ServedNode, tcp: bool) -> None:
    for headers in ({"X": "y" * 20_000}, {f"X-{number}": "y" * 190 for number in range(90)}):
        answer = shared_agent.ask("GET", "/api/v1/status", headers=headers, tcp=tcp)
        assert (answer.status, answer.code) == (431, "too_large")
    assert shared_agent.ask("GET", "/api/v1/status", headers={"X": "y" * 16_000}, tcp=tcp).status == 200


def test_a_keep_alive_connection_serves_many_requests(shared_agent: ServedNode) -> None:
    request = b"GET /api/summary HTTP/1.1\r\nHost: localhost\r\n\r\n"
    last = b"GET /api/summary HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    assert _exchange(shared_agent, request * 5 + last).count(b"HTTP/1.1 200") == 6


def test_the_unix_socket_still_works_when_all_tcp_connections_are_in_use(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "MAX_CONNECTIONS", 3)
    with ExitStack() as stack:
        for _ in range(3):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", agent.port)))
            client.sendall(b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.1 200"
        assert _exchange(agent, b"GET /api/summary HTTP/1.1\r\nHost: localhost\r\n\r\n") == b""
        assert agent.ask("GET", "/api/summary").status == 200
    until = time.monotonic() + 10
    while not _exchange(agent, b"GET /api/summary HTTP/1.0\r\nHost: localhost\r\n\r\n"):
        assert time.monotonic() < until, "the connections were not given back"


def _exchange(agent: ServedNode, data: bytes, *, tcp: bool = True) -> bytes:
    """Send bytes, and return everything received until the server closes the connection."""
    family, where = (socket.AF_INET, ("127.0.0.1", agent.port)) if tcp else (socket.AF_UNIX, str(agent.listen.socket))
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(10)
        client.connect(where)
        received = b""
        try:
            client.sendall(data)
            while chunk := client.recv(65536):
                received += chunk
                if not tcp and b"\r\n\r\n" in received:
                    break
        except ConnectionResetError, BrokenPipeError:
            pass
        return received
