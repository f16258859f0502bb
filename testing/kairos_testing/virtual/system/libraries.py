"""Replaces native code that has its own randomness or makes its own system calls: ECDSA, age, and the C library."""

from __future__ import annotations

import ctypes
import hashlib
import os
import struct
import sys
import time
from collections.abc import Sequence
from types import SimpleNamespace
from typing import IO, Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, x25519

from kairos_testing.virtual.system.files import disks
from kairos_testing.virtual.system.fsync import wait_for_disk
from kairos_testing.virtual.system.kernel import replace

_STATX_BTIME = 0x800
_BTIME_OFFSET = 80

libc = ctypes.CDLL(None)


class _Libc:
    """The result of `ctypes.CDLL`. It lacks all functions that would act on the real system."""

    def __init__(self, name: str | None, use_errno: bool = False) -> None:
        pass

    def memfd_create(self, name: bytes, flags: int) -> int:
        return int(libc.memfd_create(name, flags))

    def syncfs(self, descriptor: int) -> int:
        wait_for_disk()
        return 0

    def statx(self, directory: int, path: bytes, flags: int, mask: int, result: Any) -> int:
        """Tell only when a directory was created."""
        try:
            nanoseconds = disks.created[os.stat(path).st_ino]
        except OSError, KeyError:
            return -1
        struct.pack_into("I", result, 0, _STATX_BTIME)
        struct.pack_into("qI", result, _BTIME_OFFSET, *divmod(nanoseconds, 10**9))
        return 0


def _make_keys_repeatable() -> None:
    sign = x509.CertificateBuilder.sign

    def sign_repeatably(builder: x509.CertificateBuilder, key: Any, *arguments: Any, **keywords: Any) -> Any:
        if isinstance(key, ec.EllipticCurvePrivateKey):
            keywords["ecdsa_deterministic"] = True
        return sign(builder, key, *arguments, **keywords)

    replace(x509.CertificateBuilder, sign=sign_repeatably)
    replace(ec, generate_private_key=lambda curve: ec.derive_private_key(1 + int.from_bytes(os.urandom(31)), curve))
    for kind in (ed25519.Ed25519PrivateKey, x25519.X25519PrivateKey):
        replace(kind, generate=classmethod(lambda kind: kind.from_private_bytes(os.urandom(32))))


class _AgeError(Exception):
    pass


class _AgeKey(str):
    __slots__ = ()

    @classmethod
    def generate(cls) -> _AgeKey:
        return cls(f"AGE-SECRET-KEY-1{os.urandom(29).hex().upper()}")

    @classmethod
    def from_str(cls, text: str) -> _AgeKey:
        return cls(text)

    def to_public(self) -> str:
        return hashlib.sha256(self.encode()).hexdigest()


class _SshKey(bytes):
    def to_public(self) -> str:
        key = serialization.load_ssh_private_key(bytes(self), None).public_key()
        return key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH).decode()


def _encrypt(source: IO[bytes], target: IO[bytes], recipients: Sequence[str]) -> None:
    """Write a file that is not secret, but lets `_decrypt` check its recipients and its integrity."""
    data = source.read()
    nonce = time.time_ns()  # age never writes the same file twice
    target.write(f"{'|'.join(recipients)} {nonce}\n--- {hashlib.sha256(data).hexdigest()}\n".encode() + data)


def _decrypt(source: IO[bytes], target: IO[bytes], identities: Sequence[_AgeKey | _SshKey]) -> None:
    recipients = source.readline().decode(errors="replace")
    digest = source.readline()
    data = source.read()
    if not any(each.to_public() in recipients for each in identities):
        raise _AgeError("No matching keys found")
    if digest != f"--- {hashlib.sha256(data).hexdigest()}\n".encode():
        raise _AgeError("decryption error")
    target.write(data)


def install() -> None:
    replace(ctypes, CDLL=_Libc)
    _make_keys_repeatable()
    pyrage: Any = SimpleNamespace(
        x25519=SimpleNamespace(Identity=_AgeKey),
        ssh=SimpleNamespace(Recipient=SimpleNamespace(from_str=str), Identity=SimpleNamespace(from_buffer=_SshKey)),
        encrypt_io=_encrypt,
        decrypt_io=_decrypt,
        **dict.fromkeys(("EncryptError", "DecryptError", "IdentityError"), _AgeError),
    )
    sys.modules["pyrage"] = pyrage
