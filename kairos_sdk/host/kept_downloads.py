"""Keeps the downloads of a command that has failed, so that the repeated command continues them."""

from __future__ import annotations

import hashlib
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from kairos_core.system.files import lock, open_private
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.system.directories import cache_directory

MAX_KEPT = 3
"""Directories of other downloads that stay when a download starts."""

MAX_AGE = 7 * 86400
"""Seconds after which none of those stays."""

_LOCK = ".lock"


@contextmanager
def download_directory(subject: str) -> Iterator[Path]:
    """Provide a private directory in the user's cache, the same one for the same `subject`. Raises OSError.

    It is deleted after the block, unless that fails. So put no secret into it, and verify the files that you find.
    """
    directory = cache_directory() / "unfinished-downloads" / hashlib.sha256(subject.encode()).hexdigest()[:16]
    with ExitStack() as stack:
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            stack.enter_context(_locked(directory))
        except OSError:  # the same command runs twice, or the home directory is read-only
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kairos-")))
        else:
            _delete_abandoned(directory)
        yield directory
    delete_tree(directory, ignore_errors=True)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    descriptor = open_private(directory / _LOCK, os.O_RDWR | os.O_CREAT, follow=False)
    try:
        lock(descriptor)
        yield
    finally:
        os.close(descriptor)


def _delete_abandoned(own: Path) -> None:
    with suppress(OSError):
        own.touch()
        others = sorted(set(own.parent.iterdir()) - {own}, key=os.path.getmtime, reverse=True)
        for position, directory in enumerate(others):
            if position >= MAX_KEPT or time.time() - directory.stat().st_mtime > MAX_AGE:
                with suppress(OSError), _locked(directory):
                    delete_tree(directory)
