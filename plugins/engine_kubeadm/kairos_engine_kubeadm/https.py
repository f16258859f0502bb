"""Sends HTTPS requests to the API server and etcd, with certificates from files."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path

from kairos_core import Address
from kairos_core.kubernetes.api_requests import open_request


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


def request(
    address: Address, files: TlsFiles, line: str, body: str = ""
) -> AbstractAsyncContextManager[tuple[int, asyncio.StreamReader]]:
    """Send an HTTP request, and provide the response's status and body. Raises OSError. The caller sets timeouts."""
    return open_request(address, line, files.context(), {"Accept": "application/json"}, body)
