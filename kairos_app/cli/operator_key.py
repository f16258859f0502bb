"""Stores the private operator key on the administrator's machine, and converts it to and from a recovery phrase.

The phrase is the key itself: base32 (RFC 4648) of the 32-byte seed and three bytes of its SHA-256, in groups of four.
The key file contains the phrase. $KAIROS_OPERATOR_KEY has the name of that file, or the phrase itself.

A replaced key stays beside its successor, as FILE.old-1, FILE.old-2 and so on, because it opens the earlier backups.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import re
import secrets
import sys
from base64 import b32decode, b32encode
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

import click

from kairos_app.api.clusters import config_directories, known_clusters, selected_name
from kairos_core.crypto.identity import Identity
from kairos_core.errors import ConfigError
from kairos_core.host.files import write_whole
from kairos_core.model import PeerId
from kairos_core.yaml.encoding import decode_text
from kairos_sdk.host.files import create_file
from kairos_sdk.system.variables import is_content

__all__ = ["read_operator_keys"]

VARIABLE = "KAIROS_OPERATOR_KEY"
SEED_BYTES = 32
MAX_PHRASE = 4096
"""Maximum number of bytes to read for a phrase; a complete phrase has 69 characters."""

_DECORATION = re.compile(r"(?m)^[ \t]*(?:#|```).*|\x1b\[[0-9;]*[mK]|[\W_]")
"""Comments, code fences, terminal colours and punctuation. Dropping them is safe, because the phrase has a checksum."""
_LOOK_ALIKES = str.maketrans("018", "OLB")
_FORMER = re.compile(r"(.+)\.old-\d+")


def format_phrase(seed: bytes) -> str:
    """Format the operator key's seed as a recovery phrase: 14 groups of four characters."""
    text = b32encode(seed + _checksum(seed)).decode().lower()
    return " ".join(text[at : at + 4] for at in range(0, len(text), 4))


def parse_phrase(text: str, source: str = "the recovery phrase") -> bytes:
    """Decode a recovery phrase to the operator key's seed. Raises ConfigError, which never quotes the phrase."""
    letters = _DECORATION.sub("", text.replace("\r", "\n"))
    try:
        raw = b32decode(letters.upper().translate(_LOOK_ALIKES))
    except ValueError:
        raw = b""
    seed = raw[:SEED_BYTES]
    if raw[SEED_BYTES:] != _checksum(seed):
        raise ConfigError(
            f"{source} is not a valid operator key: a character is wrong or missing. Expected 14 groups of four "
            "characters; compare the recovery phrase with what you wrote down."
        )
    return seed


def read_phrase(stream: BinaryIO, source: str = "the recovery phrase") -> str:
    """Read a recovery phrase from a file or pipe, as `decode_text` does. Raises OSError, ConfigError."""
    return decode_text(stream.read(MAX_PHRASE), source)


def _checksum(seed: bytes) -> bytes:
    return hashlib.sha256(seed).digest()[:3]


def _phrase_in_variable() -> str | None:
    value = os.environ.get(VARIABLE, "")
    return value if is_content(value) else None


def key_files() -> list[Path]:
    """Return the paths that may hold an operator key, the path for a new key first. Raises ConfigError.

    The selected cluster's own key, if it has one, comes before the shared one. Under sudo, the caller's keys follow.
    """
    if _phrase_in_variable():
        raise ConfigError(f"${VARIABLE} has a recovery phrase, so there is no key file to write. Unset it first.")
    if named := os.environ.get(VARIABLE):
        return [Path(named)]
    selected = selected_name()
    directories = config_directories()
    names = [selected] if selected else [name for name, each in known_clusters().items() if each.is_default]
    own = (directory / f"{name}.key" for name in names for directory in directories)
    return [*filter(os.path.exists, own), *(directory / "operator.key" for directory in directories)]


def read_keys(*, with_former: bool = True) -> dict[Path, Identity]:
    """Return the operator keys on this machine, by file. Raises ConfigError if a key is unreadable.

    A key that is in the variable has the variable's name in place of a file. Replaced keys come last.
    """
    if phrase := _phrase_in_variable():
        return {Path(f"${VARIABLE}"): Identity(parse_phrase(phrase, f"${VARIABLE}"))}
    files = key_files()
    keys = {file: _read(file) for file in files if os.path.exists(file)}
    for file in (each for named in files for each in _versions_of(named) if with_former):
        with suppress(ConfigError):  # a damaged file is kept too when it is replaced
            keys.setdefault(file, _read(file))
    return keys


def read_operator_keys() -> list[Identity]:
    """Return the private operator keys on this machine, for a plugin's command. Raises ConfigError.

    The keys that `kairos operator create --replace` has kept come last. To check a signature, use `preferred_keys`.
    """
    return list(read_keys().values())


def preferred_keys(keys: Sequence[Identity]) -> list[Identity]:
    """Return these keys without the replaced ones, with which somebody else may sign. Raises ConfigError.

    If $KAIROS_OPERATOR_KEY names the file of a replaced key, the user asks for that one instead.
    """
    named = {key.peer_id for key in read_keys(with_former=False).values()}
    others = {key.peer_id for key in read_keys().values()} - named
    return [key for key in keys if key.peer_id not in others]


def successor_of(operator: PeerId) -> Identity | None:
    """Return the key that has replaced this one on this machine, if any. Raises ConfigError."""
    keys = read_keys()
    files = [file for file, key in keys.items() if key.peer_id == operator]
    if any(file == _current_file(file) for file in files):
        return None
    return next(filter(None, (keys.get(_current_file(file)) for file in files)), None)


def has_former_keys() -> bool:
    """Return True if a key on this machine has been replaced. Raises ConfigError."""
    return any(file != _current_file(file) for file in read_keys())


def _current_file(file: Path) -> Path:
    former = _FORMER.fullmatch(file.name)
    return file.with_name(former[1]) if former else file


def _versions_of(file: Path) -> list[Path]:
    """Return the file of the current key and those of its predecessors, given any of them."""
    current = _current_file(file)
    with suppress(OSError):
        return sorted(each for each in current.parent.iterdir() if _current_file(each) == current)
    return []


def _read(file: Path) -> Identity:
    try:
        with file.open("rb") as stream:
            return Identity(parse_phrase(read_phrase(stream, str(file)), str(file)))
    except OSError as error:
        raise ConfigError(f"cannot read the operator key {file}: {error.strerror}. Check its owner.") from None


def save_key(seed: bytes) -> Path:
    """Save the operator key atomically with mode 0600. Never overwrites an existing file. Raises ConfigError."""
    file = key_files()[0]
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        create_file(file, f"{format_phrase(seed)}\n".encode())
    except OSError as error:
        advice = f"Name another file in ${VARIABLE}."
        if os.path.isfile(file):
            advice = "If the key has been replaced, run: kairos operator recover --replace"
        raise ConfigError(f"cannot save the operator key as {file}: {error.strerror}. {advice}") from None
    return file


def replace_key(seed: bytes) -> tuple[Path, Path | None]:
    """Save a key in place of the present one. Return its file, and the file that keeps the other. Raises ConfigError.

    The copy is on the disk before the key file changes, so no interruption loses a key.
    """
    file = next(filter(os.path.exists, key_files()), None)
    if file is None:
        return save_key(seed), None
    if file != _current_file(file):
        raise ConfigError(f"${VARIABLE} names a key that has been replaced already. Name {_current_file(file)}.")
    with suppress(ConfigError):
        if _read(file).peer_id == Identity(seed).peer_id:
            return file, None
    try:
        content = file.read_bytes()
        names = (file.with_name(f"{file.name}.old-{number}") for number in itertools.count(1))
        kept = next(each for each in names if not os.path.lexists(each) or each.read_bytes() == content)
        write_whole(kept, content, owner=file.stat())
        write_whole(file.resolve(), f"{format_phrase(seed)}\n".encode(), owner=file.stat())
    except OSError as error:
        raise ConfigError(f"cannot replace the operator key {file}: {error.strerror}. It is unchanged.") from None
    return file, kept


def ensure_key() -> Identity:
    """Return this machine's operator key, or create one and print its recovery phrase to stderr. Raises ConfigError.

    If the new key cannot be saved, a warning says that the phrase is the only copy. If stderr is redirected into the
    output (`> kairos.yaml 2>&1`, `2>&1 | tee log`), the notice is a YAML comment without the phrase, because every
    machine or reader of the log would otherwise get the key.
    """
    is_in_output = _is_stderr_in_output()
    for file, key in read_keys(with_former=False).items():
        if not is_in_output:
            click.echo(f"The operator key is stored in {file}.", err=True)
        return key
    seed = secrets.token_bytes(SEED_BYTES)
    try:
        notice = f"Created the operator key {save_key(seed)}. Keep it off the machines of the cluster."
    except ConfigError as error:
        if is_in_output:
            raise
        notice = f"Warning: {error}\nThe phrase below is the only copy. Save it with: kairos operator recover"
    announce_key(notice, seed)
    return Identity(seed)


def announce_key(notice: str, seed: bytes) -> None:
    """Print a notice about a new key to stderr, with the recovery phrase unless stderr goes into the output."""
    if _is_stderr_in_output():
        notice = f"# {notice}\n# That file holds the recovery phrase. Write it down, and keep it secret."
        # A cloud-config must begin with its header, so the comment follows the command's output.
        if context := click.get_current_context(silent=True):
            context.call_on_close(lambda: click.echo(notice, err=True))
        else:  # another thread has no context, as in `kairos deploy`
            click.echo(notice, err=True)
    else:
        click.echo(
            f"{notice}\nWrite down the recovery phrase of the operator key, and keep it secret:\n  "
            f"{format_phrase(seed)}",
            err=True,
        )


def advise(text: str) -> None:
    """Print advice to stderr. If stderr goes into the output, which may become a cloud-config, print it as comments."""
    click.echo(re.sub(r"(?m)^", "# ", text) if _is_stderr_in_output() else text, err=True)


def _is_stderr_in_output() -> bool:
    try:
        return not sys.stdout.isatty() and os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError:  # streams without a descriptor
        return False
