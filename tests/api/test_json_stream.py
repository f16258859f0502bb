"""Large responses arrive complete, use little memory and are limited in number; stalled clients are disconnected."""

import json
import socket
import threading
import time
import tracemalloc
from contextlib import ExitStack, suppress

import pytest

from kairos_app.api import concurrency, connection
from kairos_app.api.json_stream import CHUNK_SIZE, json_table, json_tables
from kairos_testing.served import ServedNode

LEDGER = b"GET /api/v1/ledger HTTP/1.1\r\nHost: localhost\r\n\r\n"
EVENTS = b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n"
TEXT = "x" * 16_000


def fill(agent: ServedNode, megabytes: int) -> dict[str, dict[str, str]]:
    """Fill two buckets to about this size. All values share one string, so only the responses use memory."""
    keys = range(megabytes * 31)
    agent.control.buckets = {"a": {f"key {n}": TEXT for n in keys}, 'b"\\': {f"key {n}": TEXT for n in keys}}
    return agent.control.buckets


def readers(agent: ServedNode, stack: ExitStack, count: int, request: bytes) -> list[socket.socket]:
    """Send a request on many TCP connections, and read nothing."""
    clients = []
    for _ in range(count):
        client = stack.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect(("127.0.0.1", agent.port))
        client.sendall(request)
        clients.append(client)
    return clients


def received(client: socket.socket) -> int:
    """Return the number of bytes received until the connection closes."""
    client.settimeout(10)
    # A kernel that gives up on a stalled client tells it only in the answer to its next packet.
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    size = 0
    with suppress(ConnectionResetError):
        while piece := client.recv(1 << 16):
            size += len(piece)
    return size


def test_streamed_tables_are_valid_json_for_any_keys_and_values() -> None:
    rows = [("a", "k", 1), ("a", '"', [None, float("nan")]), ("\n", "k", {"x": "\x00"})]
    assert json.loads("".join(json_tables(rows))) == {"a": {"k": 1, '"': [None, None]}, "\n": {"k": {"x": "\x00"}}}
    assert json.loads("".join(json_tables([]))) == json.loads("".join(json_table([]))) == {}


@pytest.mark.parametrize("tcp", [False, True])
def test_the_api_returns_a_large_ledger_completely(agent: ServedNode, tcp: bool) -> None:
    buckets = fill(agent, 1)
    answer = agent.ask("GET", "/api/v1/ledger", tcp=tcp)
    assert answer.json == buckets
    assert agent.ask("GET", "/api/v1/ledger/a", tcp=tcp).json == buckets["a"]
    assert agent.ask("GET", "/api/ledger/a", tcp=tcp).json["key 1"] == json.dumps(TEXT)
    assert agent.ask("HEAD", "/api/v1/ledger", tcp=tcp).body == b""


def test_stalled_clients_use_little_memory_and_do_not_block_others(agent: ServedNode) -> None:
    fill(agent, 32)
    agent.get("/api/v1/status")
    with ExitStack() as stack:
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        readers(agent, stack, 25, LEDGER)
        time.sleep(0.5)
        for _ in range(20):
            agent.get("/api/v1/status")
        _, peak = tracemalloc.get_traced_memory()
        assert peak < 25 * 4 * CHUNK_SIZE, "one answer alone has 480 pieces"
        assert len(agent.ask("GET", "/api/v1/ledger").body) > 30 << 20, "the unix socket has its own slots"


def test_a_request_gets_503_while_the_server_is_too_busy(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(concurrency, "WAIT", 0.1)
    fill(agent, 8)
    with ExitStack() as stack:
        clients = readers(agent, stack, concurrency.LARGE_ANSWERS, LEDGER)
        for client in clients:
            assert client.recv(1) == b"H"
        answer = agent.ask("GET", "/api/v1/ledger", tcp=True)
        assert (answer.status, answer.code) == (503, "busy")


def test_stalled_clients_are_disconnected_to_make_room_for_other_requests(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    ends, connection_lost = threading.Semaphore(0), connection.Connection.connection_lost
    fill(agent, 8)
    with ExitStack() as stack:
        with (
            monkeypatch.context() as patched
        ):  # only for the stalled clients: under load the real one may pause as long
            patched.setattr(connection, "SLOW_READER", 0.2)
            patched.setattr(
                connection.Connection, "connection_lost", lambda *of: (connection_lost(*of), ends.release())
            )
            clients = readers(agent, stack, 2 * concurrency.LARGE_ANSWERS, LEDGER)
            assert all(ends.acquire(timeout=10) for _ in clients)
        assert agent.ask("GET", "/api/v1/ledger", tcp=True).status == 200
        assert max(map(received, clients)) < 8 << 20, "half of the answer"


def test_the_event_stream_limit_leaves_connections_for_other_requests(agent: ServedNode) -> None:
    with ExitStack() as stack:
        clients = readers(agent, stack, concurrency.STREAMS, EVENTS)
        for client in clients:
            assert client.recv(12) == b"HTTP/1.1 200"
        answer = agent.ask("GET", "/api/v1/events", tcp=True)
        assert (answer.status, answer.code) == (503, "busy")
        assert agent.ask("GET", "/api/v1/status", tcp=True).status == 200


def test_the_server_closes_the_connection_after_a_busy_response(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(concurrency, "STREAMS", 0)
    with ExitStack() as stack:
        (client,) = readers(agent, stack, 1, EVENTS)
        answer = b"".join(iter(lambda: client.recv(1 << 16), b""))
    assert answer.startswith(b"HTTP/1.1 503")
    assert b"connection: close" in answer.lower()


@pytest.mark.parametrize("changes", [1, 100], ids=["less than the kernel buffers", "more"])
def test_stalled_event_stream_clients_are_disconnected(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch, changes: int
) -> None:
    monkeypatch.setattr(connection, "SLOW_READER", 0.2)
    with ExitStack() as stack:
        readers(agent, stack, 8, EVENTS)
        until = time.monotonic() + 30
        while agent.control.watchers < 8:
            assert time.monotonic() < until
        for number in range(changes):
            assert agent.ask("PUT", f"/api/v1/ledger/b/{number}", json.dumps("x" * 60_000).encode()).status == 200
        while agent.control.watchers:
            assert time.monotonic() < until, "they still hold their connections"
            time.sleep(0.01)
