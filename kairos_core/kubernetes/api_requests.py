"""A minimal HTTP client for Kubernetes' programs. In an agent, GET requests share their connections."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import lru_cache
from http import HTTPStatus

import h11

from kairos_core.kubernetes.connections import Connection, Request, Server, current_pool
from kairos_core.kubernetes.credentials import Credentials
from kairos_core.system.tls import load_certificate

HEALTH_TIMEOUT = 5.0
"""Timeout of one request, in seconds. A healthy local server needs milliseconds, a busy one a second. A server whose
etcd has no quorum reports that after 4 s (two checks of 2 s); with a lower timeout it would seem unreachable."""

MAX_ANSWER = 8 << 20
"""Maximum bytes in a response. A list of the names of 5,000 nodes has about 6 MiB."""

MAX_OBJECT = 20 << 20
"""Maximum bytes of one object, also in a watch. The API server accepts 3 MiB, and sends each `<` as six bytes."""

OBJECT_TIMEOUT = 30.0
"""Seconds for the rest of an answer with one object, once it has begun. Unlike a page, it cannot be made smaller."""

# Request only metadata if the server supports that (Kubernetes >= 1.15), otherwise whole objects.
NAMES = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"


class AnswerTooLargeError(OSError):
    """A response has more bytes than the limit."""


class SlowAnswerError(TimeoutError):
    """A response has begun, but has not ended in time."""


def silence(error: Exception) -> str:
    """Return the message for an API server that does not answer, with the reason."""
    return f"the API server is unreachable ({str(error) or f'no answer within {HEALTH_TIMEOUT:.0f} s'})"


async def request_server(
    credentials: Credentials, request: str, headers: Mapping[str, str], body: str = "", is_one_object: bool = False
) -> tuple[int, str]:
    """Send a request (`METHOD PATH`) to the API server; return status code and text. Raises OSError or TimeoutError."""
    return await read_response(request_stream(credentials, request, headers, body), is_one_object=is_one_object)


def request_stream(
    credentials: Credentials, request: str, headers: Mapping[str, str], body: str = ""
) -> AbstractAsyncContextManager[tuple[int, Connection]]:
    """Send a request to the API server with `exchange`."""
    return exchange(Server(credentials.address, _context(credentials)), request, headers, body)


@asynccontextmanager
async def exchange(
    server: Server, request: str, headers: Mapping[str, str], body: str = ""
) -> AsyncIterator[tuple[int, Connection]]:
    """Send `METHOD PATH`; provide the status code, and the connection to read the body from. Raises OSError.

    If a kept connection turns out to be dead, the request is repeated on a new one. That is safe only for GET, so every
    other request gets a connection of its own. The caller sets a timeout.
    """
    is_get = request.startswith("GET ")
    length = {} if is_get and not body else {"Content-Length": len(body.encode())}
    message = _request(request, {"Host": server.address, **length, **headers}, body)
    pool = current_pool() if is_get else None
    connection = pool.take(server) if pool else None
    status = None
    try:
        if pool and connection:
            with suppress(OSError):
                status = await connection.send_again(message)
            if status in (None, HTTPStatus.REQUEST_TIMEOUT):  # a proxy's last words on an idle connection
                status = None
                connection.close()
                pool.close_idle(server.address)
        if connection is None or status is None:
            connection = await Connection.open(server)
            status = await connection.send(message)
        yield status, connection
    except BaseException:
        if connection:
            connection.close()
        if pool and status is None:
            pool.close_idle(server.address)  # otherwise each of them would cost another timeout
        raise
    if pool:
        pool.give_back(server, connection)
    else:
        connection.close()


async def read_response(
    request: AbstractAsyncContextManager[tuple[int, Connection]],
    *,
    is_one_object: bool = False,
    timeout: float | None = None,
) -> tuple[int, str]:
    """Return the status code and text of a response. Raises OSError, such as TimeoutError and AnswerTooLargeError.

    `timeout` replaces HEALTH_TIMEOUT.
    """
    limit = MAX_OBJECT if is_one_object else MAX_ANSWER
    answer = bytearray()
    try:
        async with asyncio.timeout(timeout or HEALTH_TIMEOUT) as deadline, request as (status, connection):
            if is_one_object:
                deadline.reschedule(asyncio.get_running_loop().time() + OBJECT_TIMEOUT)
            while part := await connection.read():
                answer += part
                if len(answer) > limit:
                    raise AnswerTooLargeError(f"the answer is larger than {limit >> 20} MiB")
    except TimeoutError:
        if answer:
            raise SlowAnswerError("its answer has begun, but is too slow") from None
        raise
    return status, answer.decode(errors="replace")


def read_events(connection: Connection) -> AsyncIterator[bytearray]:
    """Yield the events of a watch, as JSON. Raises OSError, and ValueError for an object that is too large."""
    return connection.lines(MAX_OBJECT)


def _request(request: str, fields: Mapping[str, object], body: str) -> Request:
    method, _, target = request.partition(" ")
    headers = [(name, str(value)) for name, value in fields.items()]
    try:
        return Request(h11.Request(method=method, target=target, headers=headers), body.encode())
    except h11.LocalProtocolError, UnicodeError:  # their messages quote the header, which may have a token
        raise OSError("the request has a character that HTTP does not allow") from None


@lru_cache(maxsize=8)
def _context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=credentials.authority)
    # Kubernetes CA certificates lack extensions that OpenSSL's strict mode, Python's default, requires.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if credentials.client:
        load_certificate(context, credentials.client.encode())
    return context
