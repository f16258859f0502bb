"""Kept connections, against a server that answers with the given bytes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from kairos_core.kubernetes import api_requests, connections
from kairos_core.kubernetes.api_requests import exchange, read_response
from kairos_core.kubernetes.connections import Server, keep_connections, reconnect
from kairos_core.model import Address

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CHUNKS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
HANG_UP = b"hang up"
SILENCE = b""


class Script:
    """Gives each answer once. `requests` has the number of the connection that each request came on."""

    def __init__(self, answers: tuple[bytes, ...]) -> None:
        self.address = Address("127.0.0.1", 1)
        self.requests: list[int] = []
        self.handlers: list[asyncio.Task[None]] = []
        self._answers = list(answers)

    async def ask(self, method: str = "GET") -> tuple[int, str]:
        return await read_response(exchange(Server(self.address, None), f"{method} /", {}))

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.handlers.append(asyncio.create_task(self._serve(len(self.handlers), reader, writer)))

    async def _serve(self, number: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(EOFError, ConnectionError):
            while await reader.readuntil(b"\r\n\r\n"):
                self.requests.append(number)
                answer = self._answers.pop(0)
                writer.write(answer.removesuffix(HANG_UP))
                if answer.endswith(HANG_UP):
                    break
        writer.close()


@asynccontextmanager
async def serving(*answers: bytes) -> AsyncIterator[Script]:
    script = Script(answers)
    async with await asyncio.start_server(script.accept, "127.0.0.1", 0) as server:
        script.address = Address("127.0.0.1", server.sockets[0].getsockname()[1])
        async with keep_connections():
            yield script
        await asyncio.gather(*script.handlers)  # ends only if the client has closed every connection


async def test_answers_with_a_length_in_chunks_or_without_a_body_share_one_connection() -> None:
    chunked = CHUNKS + b"1\r\no\r\nA;name\r\nk\r\n\r\n45678\r\n0\r\n\r\n"
    async with serving(OK, chunked, b"HTTP/1.1 204 No Content\r\n\r\n", OK) as server:
        assert [await server.ask() for _ in range(4)] == [(200, "ok"), (200, "ok\r\n\r\n45678"), (204, ""), (200, "ok")]
    assert server.requests == [0, 0, 0, 0]


async def test_a_trailer_and_an_informational_answer_are_skipped() -> None:
    with_trailer = CHUNKS + b"2\r\nok\r\n0\r\nTrailer: x\r\n\r\n"
    async with serving(with_trailer, b"HTTP/1.1 100 Continue\r\n\r\n" + OK, OK) as server:
        assert [await server.ask() for _ in range(3)] == [(200, "ok")] * 3
    assert server.requests == [0, 0, 0]


@pytest.mark.parametrize(("path", "token"), [("/a b", "secret"), ("/ä", "secret"), ("/", "secret\r\nUser: admin")])
async def test_an_invalid_request_is_neither_sent_nor_quoted(path: str, token: str) -> None:
    async with serving() as server:
        with pytest.raises(OSError, match="does not allow") as refusal:
            await read_response(exchange(Server(server.address, None), f"GET {path}", {"Authorization": token}))
    assert "secret" not in str(refusal.value)
    assert not server.handlers


@pytest.mark.parametrize("end", [HANG_UP, OK.replace(b"200 OK", b"408 Request Timeout")])
async def test_a_get_is_repeated_if_the_server_has_given_up_the_kept_connection(end: bytes) -> None:
    async with serving(OK, end, OK) as server:
        assert [await server.ask(), await server.ask()] == [(200, "ok")] * 2
    assert server.requests == [0, 0, 1]


async def test_a_get_is_repeated_only_once() -> None:
    async with serving(OK, HANG_UP, HANG_UP) as server:
        await server.ask()
        with pytest.raises(OSError, match="not HTTP"):
            await server.ask()
    assert server.requests == [0, 0, 1]


@pytest.mark.parametrize("method", ["POST", "PATCH", "PUT", "DELETE"])
async def test_a_write_has_its_own_connection_and_is_never_repeated(method: str) -> None:
    async with serving(OK, HANG_UP, OK) as server:
        await server.ask()
        with pytest.raises(OSError, match="not HTTP"):
            await server.ask(method)
        await server.ask()
    assert server.requests == [0, 1, 0]


async def test_one_timeout_closes_all_kept_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(OK, OK, SILENCE, OK) as server:
        await asyncio.gather(server.ask(), server.ask())
        with monkeypatch.context() as patch, pytest.raises(TimeoutError):  # noqa: PT012
            patch.setattr(api_requests, "HEALTH_TIMEOUT", 0.2)
            await server.ask()
        assert await server.ask() == (200, "ok")
    assert server.requests[-1] == 2


@pytest.mark.parametrize(
    "answer",
    [
        OK.replace(b"200 OK", b"503 Service Unavailable"),
        OK.replace(b"OK\r\n", b"OK\r\nConnection: Close\r\n"),
        OK.replace(b"1.1", b"1.0"),
        OK + OK,
    ],
)
async def test_some_answers_end_the_use_of_a_connection(answer: bytes) -> None:
    async with serving(answer, OK) as server:
        await server.ask()
        await server.ask()
    assert server.requests == [0, 1]


async def test_the_unread_rest_of_an_answer_never_reaches_the_next_request() -> None:
    async with serving(OK.replace(b"ok", b"no"), OK) as server:
        async with exchange(Server(server.address, None), "GET /", {}):
            pass
        assert await server.ask() == (200, "ok")


@pytest.mark.parametrize(
    "answer", [OK[:-1], CHUNKS + b"2\r\nok\r\n", CHUNKS + b"-1\r\n", CHUNKS + b"x\r\n", OK.replace(b": 2", b": -2")]
)
async def test_a_cut_or_damaged_answer_is_an_error(answer: bytes) -> None:
    async with serving(answer + HANG_UP) as server:
        with pytest.raises(OSError, match="the answer"):
            await server.ask()


async def test_a_connection_is_replaced_on_request_and_when_it_is_old(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(OK, OK, OK) as server:
        await server.ask()
        reconnect(server.address)
        await server.ask()
        monkeypatch.setattr(connections, "MAX_AGE", 0)
        await server.ask()
    assert server.requests == [0, 1, 2]


async def test_an_unused_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "MAX_IDLE", 0)
    async with serving(OK) as server:
        await server.ask()
        await server.handlers[0]


async def test_another_event_loop_does_not_use_the_kept_connections() -> None:
    async with serving(OK, OK, OK) as server:
        await server.ask()
        await asyncio.to_thread(asyncio.run, server.ask())
        await server.ask()
    assert server.requests == [0, 1, 0]


async def test_lines_span_chunks_and_have_a_limit() -> None:
    async with (
        serving(CHUNKS + b"3\r\na\nb\r\n3\r\nc\nd\r\n4\r\nefgh\r\n") as server,
        exchange(Server(server.address, None), "GET /", {}) as (_, connection),
    ):
        lines = connection.lines(4)
        assert [await anext(lines), await anext(lines)] == [b"a", b"bc"]
        with pytest.raises(ValueError, match="larger than"):
            await anext(lines)
