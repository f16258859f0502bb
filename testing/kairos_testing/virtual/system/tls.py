"""Replaces TLS, because OpenSSL checks dates against the real clock.

Both sides send the hash of their certificate, and then plain text. The issuer, dates and names are checked here.
"""

from __future__ import annotations

import hashlib
import ssl
import time
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from kairos_testing.virtual.system.kernel import replace

_NOBODY = bytes(32)
_NAMES = {x509.NameOID.COMMON_NAME: "commonName", x509.NameOID.ORGANIZATION_NAME: "organizationName"}
_certificates: dict[bytes, x509.Certificate] = {}  # by hash


@dataclass(frozen=True, slots=True)
class _Validity:
    begin: float
    end: float
    hosts: frozenset[str]


class Context:
    """`ssl.SSLContext`. It trusts only the first certificate that it is given."""

    verify_flags = 0
    verify_mode = ssl.CERT_REQUIRED
    check_hostname = True
    post_handshake_auth = None

    def __init__(self, purpose: object = None, *, cafile: str | None = None, cadata: str | None = None) -> None:
        pem = Path(cafile).read_bytes() if cafile else (cadata or "").encode()
        self.greeting = _NOBODY
        self._authority = _remember(pem) if pem else _NOBODY

    def load_cert_chain(self, certfile: str, keyfile: str | None = None, password: object = None) -> None:
        self.greeting = _remember(Path(certfile).read_bytes())

    def set_alpn_protocols(self, protocols: object) -> None:
        pass

    def verify_server(self, greeting: bytes, host: str) -> None:
        """Raise OSError unless a server's greeting names a trusted certificate for this host."""
        if not greeting:
            raise ConnectionResetError(104, "Connection reset by peer")
        if self.verify_mode != ssl.CERT_NONE and (problem := self._problem(greeting, host)):
            error = ssl.SSLCertVerificationError(
                1, f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {problem}"
            )
            error.verify_message = problem
            raise error

    def wrap_socket(self, connection: Any, server_side: bool = False, server_hostname: str = "", **_: Any) -> Any:
        """Return the same socket. A server must call its `do_handshake`."""

        def accept() -> None:
            greeting = connection.recv(len(_NOBODY))
            connection.send(self.greeting)
            connection.getpeercert = lambda: {} if self._problem(greeting, None) else describe(greeting)

        if server_side:
            connection.do_handshake = accept
        else:
            connection.send(self.greeting)
            self.verify_server(connection.recv(len(_NOBODY)), server_hostname)
        return connection

    def _problem(self, certificate: bytes, host: str | None) -> str:
        """Return OpenSSL's reason to reject a certificate, or ""."""
        validity = _validity(certificate, self._authority)
        if validity is None:
            return "unable to get local issuer certificate"
        if time.time() < validity.begin:
            return "certificate is not yet valid"
        if time.time() > validity.end:
            return "certificate has expired"
        if host is not None and self.check_hostname and host not in validity.hosts:
            return f"IP address mismatch, certificate is not valid for {host!r}."
        return ""


@cache
def _remember(pem: bytes) -> bytes:
    digest = hashlib.sha256(pem).digest()
    try:
        _certificates[digest] = x509.load_pem_x509_certificates(pem)[0]
    except ValueError:
        raise ssl.SSLError("[SSL] PEM lib") from None
    return digest


@cache
def _validity(digest: bytes, authority: bytes) -> _Validity | None:
    """Return the dates and names of a certificate, or None if this authority has not issued it."""
    try:
        certificate = _certificates[digest]
        certificate.verify_directly_issued_by(_certificates[authority])
    except KeyError, ValueError, InvalidSignature:
        return None
    lists = (each.value for each in certificate.extensions if isinstance(each.value, x509.SubjectAlternativeName))
    hosts = frozenset(str(each.value) for names in lists for each in names)
    return _Validity(certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp(), hosts)


@cache
def describe(digest: bytes) -> dict[str, Any]:
    """Return some fields of `ssl.SSLSocket.getpeercert`, for the certificate with this hash."""
    if digest not in _certificates:
        return {}
    certificate = _certificates[digest]
    return {
        "subject": [[(_NAMES.get(each.oid), each.value)] for each in certificate.subject],
        "notAfter": certificate.not_valid_after_utc.strftime("%b %e %H:%M:%S %Y GMT"),
    }


def install() -> None:
    replace(ssl, create_default_context=Context, SSLContext=Context, _create_default_https_context=Context)  # PEP 476
