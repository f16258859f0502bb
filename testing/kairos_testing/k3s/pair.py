"""Stores certificates and keys in files that only the file owner can read."""

from __future__ import annotations

import hashlib
import os
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Pair:
    """A certificate and its private key, both as PEM text."""

    certificate: str
    key: str

    def save(self, directory: Path, name: str) -> None:
        """Write `<name>.crt` and `<name>.key`, the key readable by its owner only."""
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_private(directory / f"{name}.key", self.key)
        write_private(directory / f"{name}.crt", self.certificate)

    @classmethod
    def load(cls, directory: Path, name: str) -> Pair:
        return cls((directory / f"{name}.crt").read_text(), (directory / f"{name}.key").read_text())


def write_private(path: Path, text: str, mode: int = 0o600) -> None:
    """Replace a file atomically. Other users cannot read the file at any time."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f"{path.name}.{os.getpid()}.new")
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "w") as file:
        os.fchmod(file.fileno(), mode)
        file.write(text)
    draft.replace(path)


def authority_hash(certificate: str) -> str:
    """Return the SHA-256 of a CA's PEM file, as it appears in a full k3s join token (prefix K10)."""
    return hashlib.sha256(certificate.encode()).hexdigest()
