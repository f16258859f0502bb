"""The check that blames a leaked connection on the test that opened it."""

import asyncio
import socket

import open_connections
import pytest


def test_a_loop_that_ends_with_an_open_connection_fails_and_closes_it(monkeypatch):
    monkeypatch.setattr(open_connections, "CLOSE_TIMEOUT", 0.0)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        with pytest.raises(AssertionError, match=f"open connections: .*fd={ours.fileno()},"):
            asyncio.run(asyncio.open_connection(sock=ours))
        assert theirs.recv(1) == b""


def test_a_connection_that_is_still_closing_gets_time_to_finish():
    async def close_later(connection):
        _, writer = await asyncio.open_connection(sock=connection)
        asyncio.get_running_loop().call_later(0.02, writer.close)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        asyncio.run(close_later(ours))
        assert ours.fileno() == -1
