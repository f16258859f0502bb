"""A fake of restic's release file, which tests cannot download."""

import bz2
import hashlib
from pathlib import Path

from kairos_volumes.restic import release

_PIN = """
import sys
if {{"start", "fetch-restic"}} & set(sys.orig_argv):
    from kairos_volumes.restic import release
    release.SHA256[release.this_arch()] = "{}"
"""


def publish_restic(mirror: Path, program: bytes) -> Path:
    """Put a release file into a mirror, and return it. With the mirror on PYTHONPATH, Kairos has this file pinned."""
    file = mirror / f"v{release.VERSION}" / release.file_name(release.this_arch())
    file.parent.mkdir(parents=True)
    file.write_bytes(bz2.compress(program, 1))
    (mirror / "sitecustomize.py").write_text(_PIN.format(hashlib.sha256(file.read_bytes()).hexdigest()))
    return file
