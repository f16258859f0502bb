"""Reads the files of a Kairos release from a directory or a URL, and verifies the signature of their checksums."""

from __future__ import annotations

import base64
import hashlib
import math
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_ssh_public_key

from kairos_core.errors import ConfigError
from kairos_core.yaml.encoding import decode_text
from kairos_sdk.host.checksums import parse_checksums
from kairos_sdk.host.download import Downloader, Timeouts
from kairos_sdk.host.netrc_login import LOGIN_ADVICE
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.text import has_login
from kairos_sdk.transfers.watch import TransferState

NAMESPACE = "kairos-release"
"""Keeps a signature that the same key made for another purpose from being accepted."""

_ADVICE = "Check the release's URL. Without internet, bring the archive and SHA256SUMS (and its .sig) in a directory."


@dataclass(frozen=True, slots=True)
class Release:
    """A directory or URL with the files of a release. With a `key` (an SSH .pub file), they must be signed."""

    location: str
    key: Path | None = None

    def __post_init__(self) -> None:
        if has_login(self.location):
            raise ConfigError(f"the release's URL has a login, which would show in logs. {LOGIN_ADVICE}")

    @property
    def is_remote(self) -> bool:
        """True if the location is a URL."""
        return self.location.startswith(("https://", "http://", "file://"))

    def checksums(self) -> dict[str, str]:
        """Return the SHA-256 of each file, by its name. Raises KairosError, OSError."""
        content = self._read("SHA256SUMS")
        if self.key and not is_signed(content, self._read("SHA256SUMS.sig"), self.key.read_bytes()):
            raise InvalidReleaseError(f"SHA256SUMS is not signed with {self.key}. Check the key and the release.")
        return parse_checksums(content)

    def download(
        self, name: str, digest: str, directory: Path, *, on_progress: Callable[[TransferState], None] | None = None
    ) -> Path:
        """Download a file of a remote release into a directory, and verify it. Raises KairosError."""
        downloader = Downloader("Kairos", timeouts=Timeouts(total=math.inf), on_progress=on_progress)
        downloader.file(f"{self.location.rstrip('/')}/{name}", directory / name, digest, _ADVICE)
        return directory / name

    def _read(self, name: str) -> bytes:
        if self.is_remote:
            return Downloader("Kairos").read(f"{self.location.rstrip('/')}/{name}", _ADVICE)
        return Path(self.location, name).read_bytes()


def is_signed(content: bytes, signature: bytes, public_key: bytes) -> bool:
    """Return True if the signature of the content was made with the key, which is given as OpenSSH's .pub file.

    The format is that of `ssh-keygen -Y sign` (OpenSSH, PROTOCOL.sshsig).

    Raises ConfigError if that is not an Ed25519 public key.
    """
    try:
        key = load_ssh_public_key(decode_text(public_key, "the release key").strip().encode())
    except ValueError, UnsupportedAlgorithm:
        key = None
    if not isinstance(key, Ed25519PublicKey):
        raise ConfigError("the release key is not an Ed25519 public key. Name a file that starts with ssh-ed25519.")
    fields = (NAMESPACE.encode(), b"", b"sha512", hashlib.sha512(content).digest())
    message = b"SSHSIG" + b"".join(len(field).to_bytes(4, "big") + field for field in fields)
    try:
        blob = base64.b64decode(b"".join(line for line in signature.splitlines() if not line.startswith(b"-----")))
        key.verify(blob[-64:], message)  # the fields before it only repeat the key and parts of the message
    except ValueError, InvalidSignature:
        return False
    return True
