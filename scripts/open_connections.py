"""A pytest plugin that fails the test whose event loop ends with an open connection.

Python warns about such a connection only when it collects it, which fails some later test. The plugin first waits for
connections that are still closing: asyncio starts a TLS shutdown if a task is cancelled just after its handshake, and
nothing can wait for that.
"""

from __future__ import annotations

import asyncio

import pytest

CLOSE_TIMEOUT = 10.0
"""Seconds in which the connections must close. Only a test that leaks one waits this long."""


def pytest_configure(config: pytest.Config) -> None:
    """Add the check to the shutdown of each event loop, after its tasks and asynchronous generators have ended."""
    patch = pytest.MonkeyPatch()
    patch.setattr(asyncio.SelectorEventLoop, "shutdown_asyncgens", _shut_down)
    config.add_cleanup(patch.undo)


async def _shut_down(loop: asyncio.SelectorEventLoop) -> None:
    await asyncio.BaseEventLoop.shutdown_asyncgens(loop)
    deadline = loop.time() + CLOSE_TIMEOUT
    while _open_transports(loop) and loop.time() < deadline:  # noqa: ASYNC110 - a transport has no event for this
        await asyncio.sleep(0.01)
    leaked = _open_transports(loop)
    sockets = [str(transport.get_extra_info("socket")) for transport in leaked]
    for transport in leaked:
        transport.abort()
    await asyncio.sleep(0)
    assert not leaked, f"the event loop ended with open connections: {', '.join(sockets)}"


def _open_transports(loop: asyncio.SelectorEventLoop) -> list[asyncio.Transport]:
    transports = loop._transports.values()  # asyncio has no public list
    return [transport for transport in transports if transport.get_extra_info("socket").fileno() != -1]
