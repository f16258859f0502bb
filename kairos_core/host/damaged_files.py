"""Reads Kairos' own files, which a power cut may have damaged, and keeps second copies of those that no peer has.

A card that confirms a flush too early leaves files that are empty, cut short, or filled with NUL bytes. Such a file is
set aside, and replaced by its second copy. Without a copy it is missing from then on, which every reader must expect.

Only bytes that no version of Kairos writes count as damage. A well-formed file with unknown content may come from a
newer version, and a read error may pass, so both are left to the caller. Never use this module for the user's files.

    .NAME.fallback         beside the file: its second copy.
    NAME.kairos-damaged    in the state directory: the last damaged content of a file
"""

from __future__ import annotations

import errno
import json
import logging
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from kairos_core.host.files import ends_in_nul_bytes, write_whole

logger = logging.getLogger(__name__)

SUFFIX = ".kairos-damaged"

MAX_KEPT = 50
"""The most damaged files that a state directory keeps. The oldest are deleted. One power cut can damage over 20."""

MAX_LEDGERS = 3
"""The most damaged ledgers that are kept. Each may have several megabytes."""

_DAMAGED_LEDGER = re.compile(r"\.damaged-([\dT-]+Z)")


def is_text(content: bytes) -> bool:
    """Return True for UTF-8 that is not empty, and has no NUL."""
    try:
        return bool(content.decode()) and b"\0" not in content
    except UnicodeDecodeError:
        return False


def is_lines(content: bytes) -> bool:
    """Return True for text whose last line is complete."""
    return is_text(content) and content.endswith(b"\n")


def is_json(content: bytes) -> bool:
    """Return True for a complete JSON document."""
    try:
        json.loads(content)
    except ValueError:
        return False
    return True


def is_whole(content: bytes, copy: bytes | None) -> bool:
    """Return True for a file that users may edit, unless it is empty, or ends in NULs or within a line of its copy."""
    if not content or ends_in_nul_bytes(content):
        return False
    if copy is None or not copy.startswith(content) or content.endswith(b"\n"):
        return True
    next_byte = copy[len(content) : len(content) + 1]
    return next_byte in (b"", b"\n")


def read_intact(file: Path, is_intact: Callable[[bytes], bool] = is_text) -> bytes:
    """Return the content of a file or, if that is damaged, of its second copy. Never waits for a flush.

    Raises FileNotFoundError if the file is missing, or damaged without a copy. Raises OSError if it cannot be read.
    """
    content = file.read_bytes()
    if is_intact(content):
        return content
    saved = read_copy(file)
    if saved is not None and is_intact(saved):
        replace_damaged(file, saved)
        return saved
    replace_damaged(file, None)
    raise FileNotFoundError(errno.ENOENT, "The file was damaged", str(file))


def read_json(file: Path) -> Any:
    """Return the value in a JSON file. Raises OSError, as `read_intact` does."""
    return json.loads(read_intact(file, is_json))


def keep_copy(file: Path, content: bytes | None) -> None:
    """Make `content` the second copy of a file, or delete the copy for None. Call it after each change of the file.

    An unchanged copy is not written again, so it is usually too old for a power cut to damage it. Blocks. Never raises.
    """
    with suppress(OSError):
        if content is not None and content == read_copy(file):
            return
    try:
        if content is not None:
            write_whole(_copy_of(file), content)
            return
    except OSError as error:
        logger.warning("cannot save a second copy of %s: %s", file, error.strerror)
    with suppress(OSError):  # an outdated copy is worse than none
        _copy_of(file).unlink()


def read_copy(file: Path) -> bytes | None:
    """Return the second copy of a file, or None if it has none. Raises OSError."""
    try:
        return _copy_of(file).read_bytes()
    except FileNotFoundError:
        return None


def replace_damaged(file: Path, content: bytes | None, state: Path | None = None) -> None:
    """Set a file aside, and put `content` in its place, or nothing. If the disk refuses, the file stays."""
    if set_aside(file, "Kairos goes on without it" if content is None else "Kairos uses its second copy", state):
        with suppress(OSError):
            if content is None:
                file.unlink()
            else:
                write_whole(file, content, is_durable=False)  # after a power cut, it still has its copy


def set_aside(file: Path, outcome: str, state: Path | None = None) -> bool:
    """Keep the content of a damaged file for the status, and log it with the `outcome`. Return False if that fails.

    The file stays in place. `state` is the state directory, which is needed only for a file outside of it.
    """
    state = state or next(filter(_is_state_directory, file.parents), file.parent)
    name = "-".join(file.relative_to(state).parts) if file.is_relative_to(state) else file.name
    aside = state / f"{name}{SUFFIX}"
    try:
        if aside.exists() and aside.samefile(file):
            return True
        aside.unlink(missing_ok=True)
        try:
            os.link(file, aside)  # this needs no free space
        except OSError:
            write_whole(aside, file.read_bytes(), is_durable=False)
        aside.chmod(0o600)
        os.utime(aside)
        earlier = [each for each in damaged_files(state) if each != aside]
        for old in earlier[: 1 - MAX_KEPT]:
            old.unlink()
    except OSError as error:
        logger.warning("%s is damaged, and cannot be set aside: %s. %s. Check the disk", file, error.strerror, outcome)
        return False
    logger.warning("%s is damaged, and was set aside as %s. %s. Check the disk", file, aside, outcome)
    return True


def damaged_files(state: Path) -> dict[Path, float]:
    """Return the damaged files in a state directory, oldest first, with the Unix time at which each was found."""
    found = {}
    for path in state.glob(f"*{SUFFIX}"):
        with suppress(OSError):
            found[path] = path.stat().st_mtime
    return dict(sorted(found.items(), key=lambda item: (item[1], item[0])))


def delete_old_ledgers(directory: Path) -> None:
    """Delete all but the newest of the damaged ledgers, which a store keeps as `NAME.damaged-DATE`. Never raises."""
    with suppress(OSError):
        dates = {file: found[1] for file in directory.iterdir() if (found := _DAMAGED_LEDGER.search(file.name))}
        kept = sorted(set(dates.values()))[-MAX_LEDGERS:]
        for file, date in dates.items():
            if date not in kept:
                file.unlink()


def _copy_of(file: Path) -> Path:
    return file.with_name(f".{file.name}.fallback")


def _is_state_directory(path: Path) -> bool:
    return os.path.isfile(path / "lock") and os.path.isfile(path / "identity")
