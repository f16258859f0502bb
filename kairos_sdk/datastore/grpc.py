"""Makes gRPC calls with small requests. k3s' etcd and container runtimes speak nothing else.

A gRPC library would add a large binary dependency for a few calls.
Sources: RFC 9113 (HTTP/2), RFC 7541 section 6.2.2 (literal headers), grpc's PROTOCOL-HTTP2, protobuf.dev (encoding).
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from pathlib import Path

from kairos_sdk.host.loopback import on_loopback

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

# The frame types of HTTP/2 (RFC 9113, section 6).
_DATA = 0
_HEADERS = 1
_RESET = 3
_SETTINGS = 4
_PING = 6
_GOAWAY = 7
_WINDOW_UPDATE = 8

# Their flags. A bit's meaning depends on the frame type.
_END_STREAM = 1
_ACK = 1
_END_HEADERS = 4

_PREFIX = 5  # of a message: whether it is compressed, and its length

type _Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


class RefusedError(OSError):
    """The server has answered with an error. Its text is compressed, and is not decoded."""


def tls_context(credentials: Sequence[Path], protocol: str = "h2") -> ssl.SSLContext:
    """Return the TLS settings for the files of `Engine.etcd_credentials`. Blocks. Raises OSError."""
    authority, certificate, key = credentials
    context = ssl.create_default_context(cafile=authority)
    context.load_cert_chain(certificate, key)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Kubernetes' authorities lack extensions that it demands
    context.set_alpn_protocols([protocol])
    return context


async def call(port: int, context: ssl.SSLContext, method: str, request: bytes) -> bytes:
    """Call a method on this machine, and return the answer. Raises OSError. The caller sets a timeout."""
    return await _first(stream(port, context, method, request))


async def call_socket(path: Path, method: str, request: bytes) -> bytes:
    """Like `call`, for a server on a Unix socket."""
    connect = partial(asyncio.open_unix_connection, path)
    return await _first(_answers(connect, ("http", "localhost"), method, request))


def stream(port: int, context: ssl.SSLContext, method: str, request: bytes) -> AsyncGenerator[bytes]:
    """Like `call`, but yield all answers. An error of the server ends them like a success."""
    connect = partial(on_loopback, lambda host: asyncio.open_connection(host, port, ssl=context))
    return _answers(connect, ("https", f"localhost:{port}"), method, request)


async def _first(answers: AsyncGenerator[bytes]) -> bytes:
    async with aclosing(answers):
        async for answer in answers:
            return answer
    raise RefusedError("it has refused the request")


async def _answers(connect: _Connect, origin: tuple[str, str], method: str, request: bytes) -> AsyncGenerator[bytes]:
    scheme, authority = origin
    headers = {":method": "POST", ":scheme": scheme, ":path": method, ":authority": authority}
    headers |= {"content-type": "application/grpc", "te": "trailers"}
    block = b"".join(b"\0" + _text(name) + _text(value) for name, value in headers.items())
    reader, writer = await connect()
    try:
        writer.write(_PREFACE + _frame(_SETTINGS, 0, 0, b"") + _frame(_HEADERS, _END_HEADERS, 1, block))
        writer.write(_frame(_DATA, _END_STREAM, 1, len(request).to_bytes(_PREFIX) + request))
        answer = b""
        while True:
            head = await reader.readexactly(9)
            kind = head[3]
            flags = head[4]
            payload = await reader.readexactly(int.from_bytes(head[:3]))
            if kind == _DATA and payload:
                answer += payload
                while len(answer) >= (end := _PREFIX + int.from_bytes(answer[1:_PREFIX])):
                    yield answer[_PREFIX:end]
                    answer = answer[end:]
                writer.writelines(_frame(_WINDOW_UPDATE, 0, each, len(payload).to_bytes(4)) for each in (0, 1))
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                writer.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
            elif kind in (_RESET, _GOAWAY) or (kind == _HEADERS and flags & _END_STREAM):
                return
    except EOFError:
        raise OSError("it has closed the connection") from None
    finally:
        writer.transport.abort()


def encode(*values: int | bytes) -> bytes:
    """Return a message whose fields 1, 2, … are these bytes and non-negative integers."""
    message = b""
    for field, value in enumerate(values, 1):
        if isinstance(value, bytes):
            message += _encode_varint(field << 3 | 2) + _encode_varint(len(value)) + value
        else:
            message += _encode_varint(field << 3) + _encode_varint(value)
    return message


def integers(message: bytes) -> dict[int, int]:
    """Return the integer fields of a message by their numbers."""
    return {field: value for field, value in _fields(message) if isinstance(value, int)}


def parts(message: bytes, number: int) -> list[bytes]:
    """Return the embedded messages in a field."""
    return [value for field, value in _fields(message) if field == number and isinstance(value, bytes)]


def _fields(message: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield each field. The answers have only integers, and values with a length."""
    while message:
        key, message = _varint(message)
        value, message = _varint(message)
        if key & 7:
            yield key >> 3, message[:value]
            message = message[value:]
        else:
            yield key >> 3, value


def _encode_varint(number: int) -> bytes:
    groups = [number >> shift & 0x7F for shift in range(0, max(1, number.bit_length()), 7)]
    return bytes([*(group | 0x80 for group in groups[:-1]), groups[-1]])


def _varint(data: bytes) -> tuple[int, bytes]:
    length = next((index for index, byte in enumerate(data) if byte < 0x80), len(data)) + 1
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(data[:length])), data[length:]


def _text(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload
