"""A minimal HTTPS client for the API server and etcd. It uses HTTP/1.0, so the connection closes after a response."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from kairos_core import Address

MAX_LINE = 256 << 20
"""Bytes in one line of an answer. A list of all nodes is one line, with about 10 kB for each node."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The certificate authority to trust, and optionally a client certificate with its key."""

    authority: Path
    certificate: Path | None = None
    key: Path | None = None

    def context(self) -> ssl.SSLContext:
        """Return a TLS context. The files are read each time, since Kubernetes may renew them. Raises OSError."""
        context = ssl.create_default_context(cafile=self.authority)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Kubernetes' authorities lack extensions that it demands
        if self.certificate is not None:
            context.load_cert_chain(self.certificate, self.key)
        return context


@asynccontextmanager
async def request(
    address: Address, files: TlsFiles, line: str, body: str = ""
) -> AsyncIterator[tuple[int, asyncio.StreamReader]]:
    """Send an HTTP request, and yield the response's status and body. Raises OSError. The caller sets timeouts."""
    reader, writer = await asyncio.open_connection(address.host, address.port, ssl=files.context(), limit=MAX_LINE)
    try:
        headers = f"Host: {address}\r\nAccept: application/json\r\nContent-Length: {len(body.encode())}\r\n"
        writer.write(f"{line} HTTP/1.0\r\n{headers}\r\n{body}".encode())
        try:
            status = int((await reader.readuntil(b"\r\n\r\n")).split()[1])
        except (EOFError, ValueError, IndexError, asyncio.LimitOverrunError):
            raise OSError(f"{address} did not answer in HTTP") from None
        yield status, reader
    finally:
        writer.transport.abort()
