"""Opens a TCP connection through an HTTP proxy. Source: RFC 9110, section 9.3.6 (CONNECT).

No error quotes the proxy's URL, which may have a password, or any text of its response.
"""

from __future__ import annotations

import asyncio
from base64 import b64encode
from urllib.parse import unquote_to_bytes, urlsplit

from kairos_core import Address
from kairos_sdk.host.tls_trust import tls_context
from kairos_sdk.http_status import status_code

_DEFAULT_PORTS = {"http": 80, "https": 443}
_INVALID = "its value is not the URL of an HTTP proxy (example: http://proxy.example:3128)"


async def open_tunnel(proxy: str, target: Address, limit: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to `target`, whose name the proxy resolves. `limit` bounds the reader's buffer. Raises OSError."""
    try:
        url = urlsplit(proxy)
        default_port = _DEFAULT_PORTS[url.scheme]
        port = url.port or default_port
        host = (url.hostname or "").encode("idna").decode()
        request = _request(target, url.username, url.password)
    except KeyError, ValueError:
        raise OSError(_INVALID) from None
    if not host:
        raise OSError(_INVALID)
    tls = await asyncio.to_thread(tls_context) if url.scheme == "https" else None
    reader, writer = await asyncio.open_connection(host, port, limit=limit, ssl=tls)
    try:
        writer.write(request)
        await _read_response(reader)
    except BaseException:
        writer.transport.abort()
        raise
    return reader, writer


def _request(target: Address, user: str | None, password: str | None) -> bytes:
    authority = Address(target.host.encode("idna").decode(), target.port)
    lines = [f"CONNECT {authority} HTTP/1.1", f"Host: {authority}"]
    if user is not None:
        login = unquote_to_bytes(f"{user}:{password or ''}")
        lines.append(f"Proxy-Authorization: Basic {b64encode(login).decode()}")
    return "\r\n".join([*lines, "", ""]).encode()


async def _read_response(reader: asyncio.StreamReader) -> None:
    """Read only the head of the response, since the target's first bytes may follow in the same segment."""
    try:
        status = status_code(await reader.readuntil(b"\r\n\r\n"))
    except asyncio.IncompleteReadError, asyncio.LimitOverrunError:
        status = None
    if status is None:
        raise OSError("the proxy did not answer with HTTP")
    if status == 407:
        raise OSError("the proxy needs another user name or password (HTTP 407)")
    if not 200 <= status < 300:
        raise OSError(f"the proxy refused the connection (HTTP {status})")
