"""The operator's private key on the operator's own machine: its file, and its recovery phrase.

The phrase is the key itself: base32 (RFC 4648) of the 32-byte seed and three bytes of its SHA-256, in groups of four.
The file holds the phrase.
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
"""Characters that are read of a phrase; a whole one has 69."""

_PLACE = "kairos/operator.key"
_LOOK_ALIKES = str.maketrans("018", "OLB", "-")


def format_phrase(seed: bytes) -> str:
    """Write a seed as 14 groups of four characters."""
    text = b32encode(seed + _checksum(seed)).decode().lower()
    return " ".join(text[at : at + 4] for at in range(0, len(text), 4))


def parse_phrase(text: str, source: str = "the recovery phrase") -> bytes:
    """Return the seed in a phrase. Raises ConfigError, which shows nothing of it."""
    try:
        raw = b32decode("".join(text.upper().split()).translate(_LOOK_ALIKES))
    except ValueError:
        raw = b""
    seed = raw[:SEED_BYTES]
    if raw[SEED_BYTES:] != _checksum(seed):
        raise ConfigError(
            f"{source} is no operator's key: a character is wrong or missing. It has 14 groups of four; compare it "
            "with what you wrote down."
        )
    return seed


def _checksum(seed: bytes) -> bytes:
    return hashlib.sha256(seed).digest()[:3]


def key_files() -> list[Path]:
    """Return the places of the key: the one for a new key first, then under sudo that of the calling user."""
    if named := os.environ.get(VARIABLE):
        return [Path(named)]
    own = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), _PLACE)
    caller = os.environ.get("SUDO_USER")
    return [own, Path(os.path.expanduser(f"~{caller}/.config"), _PLACE)] if caller else [own]


def read_keys() -> dict[Path, Identity]:
    """Return the keys that are on this machine, by file. Raises ConfigError for one that cannot be read."""
    return {file: _read(file) for file in key_files() if os.path.exists(file)}


def _read(file: Path) -> Identity:
    try:
        with file.open(errors="replace") as stream:
            return Identity(parse_phrase(stream.read(MAX_PHRASE), str(file)))
    except OSError as error:
        raise ConfigError(f"cannot read the operator's key {file}: {error.strerror}. Check its owner.") from None


def save_key(seed: bytes) -> Path:
    """Write a key with mode 0600, whole or not at all, and never over another file. Raises ConfigError."""
    file = key_files()[0]
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=file.parent, prefix=f".{file.name}.") as stream:
            print(format_phrase(seed), file=stream, flush=True)
            os.fsync(stream.fileno())
            os.link(stream.name, file)  # unlike a rename, it fails where the file exists
    except OSError as error:
        raise ConfigError(
            f"cannot save the operator's key as {file}: {error.strerror}. Name another file in ${VARIABLE}."
        ) from None
    return file


def ensure_key() -> Identity:
    """Return the key on this machine, or make one and print its phrase to stderr. Raises ConfigError.

    Where the new key cannot be saved, the phrase is all that is left of it, and a warning says so. Nothing is
    printed where stderr goes into the output (`> kairos.yaml 2>&1`): every machine would get the key.
    """
    is_silent = _is_stderr_in_output()
    for file, key in read_keys().items():
        if not is_silent:
            click.echo(f"The operator's key is {file}.", err=True)
        return key
    seed = secrets.token_bytes(SEED_BYTES)
    try:
        told = f"Made the operator's key {save_key(seed)}. Keep it off the machines of the cluster."
    except ConfigError as error:
        if is_silent:
            raise
        told = f"Warning: {error}\nThe phrase below is the only copy. Save it with: kairos operator recover"
    if not is_silent:
        click.echo(f"{told}\nWrite down its recovery phrase, and keep it secret:\n  {format_phrase(seed)}", err=True)
    return Identity(seed)


def _is_stderr_in_output() -> bool:
    try:
        return not sys.stdout.isatty() and os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError:  # streams without a descriptor
        return False
