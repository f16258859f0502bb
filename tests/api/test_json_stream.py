"""Large answers: whole, in little memory, a few at a time; and readers that take nothing."""

import json
import socket
import threading
import time
import tracemalloc
from contextlib import ExitStack, suppress

import pytest

from kairos_core.api import concurrency, connection
from kairos_core.api.json_stream import CHUNK_SIZE, json_table, json_tables
from kairos_testing.served import ServedNode

LEDGER = b"GET /api/v1/ledger HTTP/1.1\r\nHost: localhost\r\n\r\n"
EVENTS = b"GET /api/v1/events HTTP/1.1\r\nHost: localhost\r\n\r\n"
TEXT = "x" * 16_000


def fill(agent: ServedNode, megabytes: int) -> dict[str, dict[str, str]]:
    """Let the ledger hold so much, in two buckets; one text, so that only what is sent takes memory."""
    keys = range(megabytes * 31)
    agent.control.buckets = {"a": {f"key {n}": TEXT for n in keys}, 'b"\\': {f"key {n}": TEXT for n in keys}}
    return agent.control.buckets


def readers(agent: ServedNode, stack: ExitStack, count: int, request: bytes) -> list[socket.socket]:
    """Ask many times over TCP and read nothing."""
    clients = []
    for _ in range(count):
        client = stack.enter_context(socket.socket())
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.connect(("127.0.0.1", agent.port))
        client.sendall(request)
        clients.append(client)
    return clients


def received(client: socket.socket) -> int:
    """Return how many bytes come until the connection ends."""
    client.settimeout(10)
    size = 0
    with suppress(ConnectionResetError):
        while piece := client.recv(1 << 16):
            size += len(piece)
    return size


def test_the_text_is_json_whatever_is_in_it() -> None:
    rows = [("a", "k", 1), ("a", '"', [None, float("nan")]), ("\n", "k", {"x": "\x00"})]
    assert json.loads("".join(json_tables(rows))) == {"a": {"k": 1, '"': [None, None]}, "\n": {"k": {"x": "\x00"}}}
    assert json.loads("".join(json_tables([]))) == json.loads("".join(json_table([]))) == {}


@pytest.mark.parametrize("tcp", [False, True])
def test_a_large_ledger_arrives_whole(agent: ServedNode, tcp: bool) -> None:
    buckets = fill(agent, 1)
    answer = agent.ask("GET", "/api/v1/ledger", tcp=tcp)
    assert answer.json == buckets
    assert agent.ask("GET", "/api/v1/ledger/a", tcp=tcp).json == buckets["a"]
    assert agent.ask("GET", "/api/ledger/a", tcp=tcp).json["key 1"] == json.dumps(TEXT)
    assert agent.ask("HEAD", "/api/v1/ledger", tcp=tcp).body == b""


def test_many_who_read_nothing_cost_little_memory_and_nobody_waits_for_them(agent: ServedNode) -> None:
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
        assert len(agent.ask("GET", "/api/v1/ledger").body) > 30 << 20, "root has turns of its own"


def test_who_waits_too_long_for_a_turn_is_told(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(concurrency, "WAIT", 0.1)
    fill(agent, 8)
    with ExitStack() as stack:
        clients = readers(agent, stack, concurrency.LARGE_ANSWERS, LEDGER)
        for client in clients:
            assert client.recv(1) == b"H"
        answer = agent.ask("GET", "/api/v1/ledger", tcp=True)
        assert (answer.status, answer.code) == (503, "busy")


def test_readers_that_take_nothing_are_cut_off_and_give_their_turn_back(
    agent: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    ends, connection_lost = threading.Semaphore(0), connection.Connection.connection_lost
    fill(agent, 8)
    with ExitStack() as stack:
        with monkeypatch.context() as patched:  # not for the reader that reads: it may stand still for as long
            patched.setattr(connection, "SLOW_READER", 0.2)
            patched.setattr(
                connection.Connection, "connection_lost", lambda *of: (connection_lost(*of), ends.release())
            )
            clients = readers(agent, stack, 2 * concurrency.LARGE_ANSWERS, LEDGER)
            assert all(ends.acquire(timeout=10) for _ in clients)
        assert agent.ask("GET", "/api/v1/ledger", tcp=True).status == 200
        assert max(map(received, clients)) < 8 << 20, "half of the answer"


def test_streams_that_nobody_reads_leave_the_port_open_to_others(agent: ServedNode) -> None:
    with ExitStack() as stack:
        clients = readers(agent, stack, concurrency.STREAMS, EVENTS)
        for client in clients:
            assert client.recv(12) == b"HTTP/1.1 200"
        answer = agent.ask("GET", "/api/v1/events", tcp=True)
        assert (answer.status, answer.code) == (503, "busy")
        assert agent.ask("GET", "/api/v1/status", tcp=True).status == 200


def test_a_refused_reader_keeps_no_connection(agent: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(concurrency, "STREAMS", 0)
    with ExitStack() as stack:
        (client,) = readers(agent, stack, 1, EVENTS)
        answer = b"".join(iter(lambda: client.recv(1 << 16), b""))
    assert answer.startswith(b"HTTP/1.1 503")
    assert b"connection: close" in answer.lower()


@pytest.mark.parametrize("changes", [1, 100], ids=["less than the kernel buffers", "more"])
def test_event_readers_that_take_nothing_free_their_connections(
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
