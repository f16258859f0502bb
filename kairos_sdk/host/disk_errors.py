"""Tests whether a file system still accepts writes, without changing a file.

Its flags do not tell: after an error, ext4 in recent kernels refuses every write but stays mounted as `rw`, so that
statvfs(3) and access(2) show nothing.
"""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

_FAULTS = (errno.EROFS, errno.EIO)


def write_error(path: Path) -> int | None:
    """Return EROFS or EIO if the file system of a path refuses writes, and otherwise None.

    A file is opened for writing, which the disk does not notice. From a directory, an extended attribute is removed
    that does not exist; that can cost one block in the journal.

    A full disk, a missing path and a missing permission give None. It blocks for as long as the disk hangs.
    """
    if sys.platform == "linux":
        try:
            if path.is_dir():
                os.removexattr(path, "user.kairos.write-test")
            else:
                os.close(os.open(path, os.O_WRONLY))
        except OSError as error:
            return error.errno if error.errno in _FAULTS else None
    return None
