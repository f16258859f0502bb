from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from kairos_testing.lab import Lab
from kairos_testing.ssh_site import ARCH, Site, new_site


@pytest.fixture
async def site(archive_for: Callable[[str], Path]) -> AsyncIterator[Site]:
    archive = await asyncio.to_thread(archive_for, ARCH)
    async with Lab(systemd=True) as lab:
        yield await new_site(lab, await lab.add("laptop"), archive)
