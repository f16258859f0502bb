"""The type of a setting that holds certificates as text, so that they reach every machine with the other settings."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from kairos_core.settings import After

MAX_LENGTH = 64_000
"""Characters of such a setting: about 30 certificates. Linux allows 128 kB in one environment variable."""


def _checked(text: str) -> str:
    from cryptography import x509  # noqa: PLC0415 - few configurations need it
    from cryptography.hazmat.primitives.serialization import Encoding  # noqa: PLC0415

    if not text:
        return ""
    if len(text) > MAX_LENGTH:
        raise ValueError("there are too many certificates; list only those of your own CA")
    try:
        certificates = x509.load_pem_x509_certificates(text.encode())
    except ValueError:
        raise ValueError(
            "expected the text of a PEM file, not its path: write | after the key, and below it the indented lines "
            "from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----"
        ) from None
    return "".join(each.public_bytes(Encoding.PEM).decode() for each in certificates)


PemCertificates: TypeAlias = Annotated[str, After(_checked)]
"""One or more certificates as PEM, or "". Other text between them, such as a private key, is dropped."""
