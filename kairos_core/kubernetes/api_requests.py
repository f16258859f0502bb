"""A minimal HTTP client for Kubernetes' programs. It uses HTTP/1.0, so the connection closes after a response."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import lru_cache
from typing import TypeAlias

from kairos_core.kubernetes.credentials import Credentials
from kairos_core.model import Address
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

Response: TypeAlias = tuple[int, asyncio.StreamReader]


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
) -> AbstractAsyncContextManager[Response]:
    """Send a request to the API server with `open_request`."""
    return open_request(Address(credentials.host, credentials.port), request, _context(credentials), headers, body)


@asynccontextmanager
async def open_request(
    address: Address, request: str, context: ssl.SSLContext | None, headers: Mapping[str, str], body: str = ""
) -> AsyncIterator[Response]:
    """Send `METHOD PATH`, and provide the status code and the body. Raises OSError. The caller sets a timeout."""
    fields = {"Host": address, "Content-Length": len(body.encode()), **headers}
    head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=context, limit=MAX_OBJECT)
    try:
        writer.write(f"{request} HTTP/1.0\r\n{head}\r\n{body}".encode())  # so the response is not chunked
        try:
            status = int((await reader.readuntil(b"\r\n\r\n")).split()[1])
        except (EOFError, ValueError, IndexError, asyncio.LimitOverrunError):
            raise OSError("the answer is not HTTP") from None
        yield status, reader
    finally:
        writer.transport.abort()  # no need for a TLS shutdown


async def read_response(
    request: AbstractAsyncContextManager[Response], *, is_one_object: bool = False
) -> tuple[int, str]:
    """Return the status code and text of a response. Raises OSError, such as TimeoutError and AnswerTooLargeError."""
    limit = MAX_OBJECT if is_one_object else MAX_ANSWER
    answer = bytearray()
    try:
        async with asyncio.timeout(HEALTH_TIMEOUT) as timeout, request as (status, reader):
            if is_one_object:
                timeout.reschedule(asyncio.get_running_loop().time() + OBJECT_TIMEOUT)
            while part := await reader.read(1 << 16):
                answer += part
                if len(answer) > limit:
                    raise AnswerTooLargeError(f"the answer is larger than {limit >> 20} MiB")
    except TimeoutError:
        if answer:
            raise SlowAnswerError("its answer has begun, but is too slow") from None
        raise
    return status, answer.decode(errors="replace")


@lru_cache(maxsize=8)
def _context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=credentials.authority)
    # Kubernetes CA certificates lack extensions that OpenSSL's strict mode (the default since Python 3.13) requires.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    load_certificate(context, credentials.client.encode())
    return context
