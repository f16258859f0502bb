"""Gives a bridge a temporary directory on a disk, for the large files that pass through it.

The rest of its state is in the runtime directory, which is in memory. Each bridge holds a lock in its directory, so the
next bridge can tell which directories were left by a crash or a power cut.
"""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from kairos_app.api.on_demand import is_held
from kairos_core.system import is_root
from kairos_core.system.files import lock, make_private_directory
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.system.directories import cache_directory

_ALIVE = "alive.lock"


@contextmanager
def files_directory() -> Iterator[Path | None]:
    """Yield a new directory in the cache, and delete it afterwards. Yield None if the cache cannot be written."""
    parent = _cache() / "bridges"
    with ExitStack() as stack:
        try:
            directory = _create(parent, stack)
        except OSError as error:  # kubectl must still work, and so must small uploads
            click.echo(f"Warning: cannot write to {parent} ({error.strerror}), so uploads stay in memory.", err=True)
            directory = None
        yield directory


def _cache() -> Path:
    if is_root() and "SUDO_UID" in os.environ:  # sudo may keep $HOME, and the user could not delete root's files
        return Path(os.path.expanduser("~root/.cache/kairos"))
    return cache_directory()


def _create(parent: Path, stack: ExitStack) -> Path:
    if not parent.is_absolute():  # a relative $XDG_CACHE_HOME
        raise FileNotFoundError(errno.ENOENT, "it is not an absolute path")
    make_private_directory(parent)
    with (parent / "start.lock").open("a") as turn:
        lock(turn.fileno(), wait=True)  # another bridge must not see a new directory before it is locked
        for each in parent.iterdir():
            if each.is_dir() and not is_held(each / _ALIVE):
                delete_tree(each, ignore_errors=True)
        directory = Path(tempfile.mkdtemp(prefix="", dir=parent))
        stack.callback(delete_tree, directory, ignore_errors=True)
        lock(stack.enter_context((directory / _ALIVE).open("a")).fileno())
    return directory
