"""A fake node behind the real API server, in a thread: for tests of commands and other clients of the API."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import lru_cache
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Any

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.app import route_table
from kairos_app.api.server import Listen, Served, serving
from kairos_core.registry.loader import GROUP
from kairos_core.registry.registry import PluginRegistry, load_plugins
from kairos_testing.control import FakeControl


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP response of the server."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        """The body as JSON."""
        return json.loads(self.body)

    @property
    def code(self) -> str:
        """The error code in the body of an error response."""
        return str(self.json["error"]["code"])


@dataclass(frozen=True, slots=True)
class ServedNode:
    """A fake node (`FakeControl`) whose API is served on a unix socket and on a loopback TCP port."""

    control: FakeControl
    listen: Listen
    served: Served
    stop: threading.Event

    @property
    def unix(self) -> str:
        """The endpoint of the unix socket, in the format of --api."""
        return f"unix://{self.listen.socket}"

    @property
    def tcp(self) -> str:
        """The endpoint of the TCP port."""
        return f"http://127.0.0.1:{self.port}"

    @property
    def port(self) -> int:
        """The TCP port."""
        assert self.served.port is not None
        return self.served.port

    @property
    def token(self) -> str:
        """The bearer token that API requests over TCP must send."""
        return self.listen.token_file.read_text().strip()

    def ask(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        headers: Mapping[str, str] | None = None,
        tcp: bool = False,
    ) -> Answer:
        """Send one request, over the unix socket or TCP, and return the answer."""
        with closing(Endpoint.parse(self.tcp if tcp else self.unix).connection(10)) as connection:
            connection.request(method, path, body, dict(headers or {}))
            response = connection.getresponse()
            return Answer(
                response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()
            )

    def get(self, path: str) -> Any:
        """Send a GET request for a path and return the JSON body. Fails unless the status is 200."""
        answer = self.ask("GET", path)
        assert answer.status == 200, answer.body
        return answer.json


@contextmanager
def served_node(directory: Path) -> Iterator[ServedNode]:
    """Serve a new `FakeControl`, with the routes of all installed plugins, in a thread until the context exits."""
    listen = Listen(directory / "run" / "api.sock", ("127.0.0.1", 0), directory / "run" / "api.token")
    control = FakeControl()
    routes = route_table(_plugins(tuple(entry_points(group=GROUP))))
    ready = threading.Event()
    stop = threading.Event()
    outcome: list[Served | BaseException] = []

    async def serve() -> None:
        async with serving(control, listen, routes) as served:
            outcome.append(served)
            ready.set()
            await asyncio.to_thread(stop.wait)

    def run() -> None:
        try:
            asyncio.run(serve())
        except BaseException as error:
            outcome.append(error)
        finally:
            ready.set()

    thread = threading.Thread(target=run, name="served node")
    thread.start()
    try:
        ready.wait()
        if isinstance(outcome[0], Served):
            yield ServedNode(control, listen, outcome[0], stop)
    finally:
        stop.set()
        thread.join()
    if isinstance(outcome[-1], BaseException):
        raise outcome[-1]


@lru_cache(maxsize=1)
def _plugins(installed: tuple[EntryPoint, ...]) -> PluginRegistry:
    """Load the plugins again only if a test has installed or removed one. Loading takes longer than most tests."""
    return load_plugins(found=installed)
