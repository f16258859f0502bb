"""A client for the agent of another machine, whose requests travel through a function such as an SSH command."""

from __future__ import annotations

from collections.abc import Callable
from http.client import HTTPException, HTTPResponse
from io import BytesIO

from kairos_app.api.agent_address import Endpoint
from kairos_app.api.client import ApiClient, _path
from kairos_core.errors import ControlError, KairosError


class RelayedClient(ApiClient):
    """Has the plain requests of `ApiClient`, but no streams.

    `exchange` returns the response to an HTTP request, and has its own time limit.
    """

    def __init__(self, name: str, exchange: Callable[[bytes], bytes]) -> None:
        super().__init__(None, {})
        self._name = name
        self._exchange = exchange
        self._endpoints = ()  # a stream must fail, and not reach an agent on this machine

    def _request(
        self, method: str, segments: tuple[str, ...], body: bytes | None = None, query: str = "", *, timeout: float = 0
    ) -> tuple[bytes, Endpoint]:
        endpoint = Endpoint(f"{self._name}/run/kairos/api.sock", None)
        body = body or b""
        # With HTTP/1.0, the end of the connection is the end of the response.
        head = f"{method} {_path(segments)}{query} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
        try:
            response = HTTPResponse(_Received(self._exchange(head.encode() + body)))  # type: ignore[arg-type]
            response.begin()
            content = response.read() if response.status < 300 else b""
        except (KairosError, HTTPException) as error:
            raise ControlError(f"{self._name}: {error}") from None
        self._expect_success(response, endpoint)
        return content, endpoint


class _Received:
    """The part of a socket that `HTTPResponse` uses."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def makefile(self, _mode: str) -> BytesIO:
        return BytesIO(self._data)
