"""Release files for the tests."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from release.tools import native_architecture

ROOT = Path(__file__).parents[2]


@pytest.fixture
def archive(archive_for: Callable[[str], Path]) -> Path:
    """The archive for this machine's architecture."""
    return archive_for(native_architecture())


@pytest.fixture
def publish() -> Callable[[Path, Path], Path]:
    """Return a function that copies an archive into a new release directory, with install.sh and SHA256SUMS."""

    def write(archive: Path, directory: Path) -> Path:
        directory.mkdir()
        shutil.copy(archive, directory)
        shutil.copy(ROOT / "plugins/deploy/kairos_deploy/builder/files/install.sh", directory)
        (directory / "SHA256SUMS").write_text(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")
        return directory

    return write


@pytest.fixture
def busybox_root() -> Callable[[Path], Path]:
    """Return a function that creates a root directory whose only program is a static busybox."""

    def create(root: Path) -> Path:
        for name in ("bin", "dev", "etc/kairos", "proc", "run", "sys", "tmp", "usr/local"):
            (root / name).mkdir(parents=True)
        busybox = shutil.which("busybox")
        assert busybox, "install busybox-static"
        shutil.copy(busybox, root / "bin")
        subprocess.run(["chroot", root, "/bin/busybox", "--install", "-s", "/bin"], check=True)
        return root

    return create
