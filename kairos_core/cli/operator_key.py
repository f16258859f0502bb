"""Stores the private operator key on the administrator's machine, and converts it to and from a recovery phrase.

The phrase is the key itself: base32 (RFC 4648) of the 32-byte seed and three bytes of its SHA-256, in groups of four.
The key file contains the phrase.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import sys
import tempfile
from base64 import b32decode, b32encode
from pathlib import Path

import click

from kairos_core.crypto.identity import Identity
from kairos_core.errors import ConfigError

VARIABLE = "KAIROS_OPERATOR_KEY"
SEED_BYTES = 32
MAX_PHRASE = 1024
"""Maximum number of characters to read for a phrase; a complete phrase has 69."""

_PLACE = "kairos/operator.key"
_LOOK_ALIKES = str.maketrans("018", "OLB", "-")


def format_phrase(seed: bytes) -> str:
    """Format the operator key's seed as a recovery phrase: 14 groups of four characters."""
    text = b32encode(seed + _checksum(seed)).decode().lower()
    return " ".join(text[at : at + 4] for at in range(0, len(text), 4))


def parse_phrase(text: str, source: str = "the recovery phrase") -> bytes:
    """Decode a recovery phrase to the operator key's seed. Raises ConfigError, which never quotes the phrase."""
    try:
        raw = b32decode("".join(text.upper().split()).translate(_LOOK_ALIKES))
    except ValueError:
        raw = b""
    seed = raw[:SEED_BYTES]
    if raw[SEED_BYTES:] != _checksum(seed):
        raise ConfigError(
            f"{source} is not a valid operator key: a character is wrong or missing. Expected 14 groups of four "
            "characters; compare the recovery phrase with what you wrote down."
        )
    return seed


def _checksum(seed: bytes) -> bytes:
    return hashlib.sha256(seed).digest()[:3]


def key_files() -> list[Path]:
    """Return the paths that may hold an operator key: first the path for a new key, then the sudo user's key file."""
    if named := os.environ.get(VARIABLE):
        return [Path(named)]
    own = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), _PLACE)
    caller = os.environ.get("SUDO_USER")
    return [own, Path(os.path.expanduser(f"~{caller}/.config"), _PLACE)] if caller else [own]


def read_keys() -> dict[Path, Identity]:
    """Return the operator keys on this machine, by file. Raises ConfigError if a key file is unreadable."""
    return {file: _read(file) for file in key_files() if os.path.exists(file)}


def read_operator_keys() -> list[Identity]:
    """Return the private operator keys on this machine, for a plugin's command. Raises ConfigError."""
    return list(read_keys().values())


def _read(file: Path) -> Identity:
    try:
        with file.open(errors="replace") as stream:
            return Identity(parse_phrase(stream.read(MAX_PHRASE), str(file)))
    except OSError as error:
        raise ConfigError(f"cannot read the operator key {file}: {error.strerror}. Check its owner.") from None


def save_key(seed: bytes) -> Path:
    """Save the operator key atomically with mode 0600. Never overwrites an existing file. Raises ConfigError."""
    file = key_files()[0]
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=file.parent, prefix=f".{file.name}.") as stream:
            print(format_phrase(seed), file=stream, flush=True)
            os.fsync(stream.fileno())
            os.link(stream.name, file)  # unlike a rename, this fails if the file exists
    except OSError as error:
        raise ConfigError(
            f"cannot save the operator key as {file}: {error.strerror}. Name another file in ${VARIABLE}."
        ) from None
    return file


def ensure_key() -> Identity:
    """Return this machine's operator key, or create one and print its recovery phrase to stderr. Raises ConfigError.

    If the new key cannot be saved, a warning says that the phrase is the only copy. Nothing is printed if stderr is
    redirected into the output (`> kairos.yaml 2>&1`), because every machine would then get the key.
    """
    is_silent = _is_stderr_in_output()
    for file, key in read_keys().items():
        if not is_silent:
            click.echo(f"The operator key is stored in {file}.", err=True)
        return key
    seed = secrets.token_bytes(SEED_BYTES)
    try:
        notice = f"Created the operator key {save_key(seed)}. Keep it off the machines of the cluster."
    except ConfigError as error:
        if is_silent:
            raise
        notice = f"Warning: {error}\nThe phrase below is the only copy. Save it with: kairos operator recover"
    if not is_silent:
        click.echo(
            f"{notice}\nWrite down the recovery phrase of the operator key, and keep it secret:\n  "
            f"{format_phrase(seed)}",
            err=True,
        )
    return Identity(seed)


def _is_stderr_in_output() -> bool:
    try:
        return not sys.stdout.isatty() and os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError:  # streams without a descriptor
        return False
