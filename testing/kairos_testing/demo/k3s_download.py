"""Downloads k3s into the cache with the installer of the k3s plugin. Import it only if that plugin is installed."""

from __future__ import annotations

import asyncio
from pathlib import Path

from kairos_engine_k3s.binary import PROGRAM
from kairos_engine_k3s.installer import Installer
from kairos_engine_k3s.settings import Install

from kairos_sdk.service.definition import Home
from kairos_sdk.service.installed_files import Disk
from kairos_testing.kubernetes.cache import Progress, cached


def fetch_k3s(progress: Progress) -> Path:
    """Return the k3s in the cache; the first call downloads the stable release. Raises KairosError."""
    return cached("k3s", lambda directory: asyncio.run(_download(directory, progress))) / PROGRAM.lstrip("/")


async def _download(root: Path, progress: Progress) -> None:
    installer = Installer(Install(channel="stable"), Disk(Home(state="/state", settings="/settings"), root))
    download = asyncio.create_task(installer.provide_program())
    progress(0, 0)
    while not (await asyncio.wait([download], timeout=0.1))[0]:
        if installer.progress:
            progress(installer.progress.done, installer.progress.total)
    download.result()
