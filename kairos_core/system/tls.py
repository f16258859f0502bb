"""Gives a TLS context a private key from memory. Python's `ssl` reads keys only from files."""

from __future__ import annotations

import ctypes
import os
import re
import ssl
import sys
import tempfile
from pathlib import Path

_MFD_CLOEXEC = 1
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)


def load_certificate(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a certificate chain and its private key. The key never reaches a disk unencrypted. Raises OSError."""
    if sys.platform == "linux":
        descriptor = memfd_create("certificate")
        try:
            os.write(descriptor, pem)
            context.load_cert_chain(f"/proc/self/fd/{descriptor}")
        finally:
            os.close(descriptor)
    else:
        _load_encrypted(context, pem)


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in Linux' memory, with no path except in /proc/self/fd. Raises OSError."""
    if sys.platform != "linux":
        raise OSError("only Linux has files in memory")
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    # conda-forge and uv build Python against old headers
    create = getattr(ctypes.CDLL(None), "memfd_create", None)
    descriptor: int = create(os.fsencode(name), _MFD_CLOEXEC) if create else -1
    if descriptor < 0:  # glibc before 2.27 has no wrapper
        return os.open("/dev/shm", os.O_TMPFILE | os.O_EXCL | os.O_RDWR, 0o600)  # noqa: S108 - it has no name
    return descriptor


def _load_encrypted(context: ssl.SSLContext, pem: bytes) -> None:
    """Pass the key through a temporary file, encrypted with a password that stays in memory."""
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415 - commands start faster without it

    password = os.urandom(32).hex().encode()
    try:
        key = serialization.load_pem_private_key(pem, None)
    except ValueError, TypeError:
        raise ssl.SSLError("the private key is invalid") from None
    encrypted = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(password)
    )
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "certificate")
        file.write_bytes(b"\n".join([*_CERTIFICATE.findall(pem), encrypted]))
        context.load_cert_chain(file, password=password)
