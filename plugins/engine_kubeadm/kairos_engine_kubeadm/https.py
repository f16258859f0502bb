"""The certificates with which Kairos sends HTTPS requests to etcd."""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from pathlib import Path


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
