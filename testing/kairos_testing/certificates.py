"""Makes certificates look old. A test cannot move the clock: Go programs ignore libfaketime."""

from __future__ import annotations

import datetime
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key


def about_to_expire(pem: bytes, authority: Path, days: float) -> bytes:
    """Return a certificate with the same content that was issued for a year, and expires in this many days.

    `authority` is the CA's certificate file; its key is next to it, with the suffix `.key`.
    """
    old = x509.load_pem_x509_certificate(pem)
    key: Any = load_pem_private_key(authority.with_suffix(".key").read_bytes(), None)
    end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)
    start = end - datetime.timedelta(days=365)
    serial = x509.random_serial_number()
    extensions = list(old.extensions)
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), serial, start, end, extensions)
    return builder.sign(key, SHA256()).public_bytes(Encoding.PEM)


def days_left(pem: bytes) -> float:
    """Return the days until the first certificate in a PEM text expires."""
    end = x509.load_pem_x509_certificate(pem).not_valid_after_utc
    return (end - datetime.datetime.now(datetime.UTC)) / datetime.timedelta(days=1)
