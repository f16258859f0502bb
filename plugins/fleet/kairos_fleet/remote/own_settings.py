"""Reads the settings in this machine's own files, without secrets, for the plan of `kairos apply`.

That takes a child process and a second of CPU time. Those files rarely change, so the result is kept on the disk.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

from kairos_core import JobHost
from kairos_core.host.files import APPLIED_SETTINGS, read_documents
from kairos_core.system.files import is_present
from kairos_core.version import __version__
from kairos_fleet.files import write_file
from kairos_fleet.settings import LIMITS
from kairos_sdk.errors import OperationError
from kairos_sdk.service.supervisor import complete_program

TIMEOUT = 60.0
"""Seconds that `kairos config` may take."""

CACHE = "fleet/own-settings.json"


async def own_settings(host: JobHost) -> AsyncGenerator[list[Any]]:
    """Yield each name and value. Raises KairosError."""
    if not host.config_paths:
        raise OperationError("the machine does not know its own files")
    cache = host.state_directory / CACHE
    key = await asyncio.to_thread(_key, host.config_paths)
    settings = await asyncio.to_thread(_read_cache, cache, key)
    if settings is None:
        settings = await _run_config(host.config_paths)
        if key == await asyncio.to_thread(_key, host.config_paths):
            with suppress(OSError):  # the next plan is then only slower
                await asyncio.to_thread(write_file, cache, json.dumps({key: settings}).encode())
    for each in settings:
        yield each


async def limits_in_force(host: JobHost) -> AsyncGenerator[list[Any]]:
    """Yield each name and value of the `LIMITS` in this machine's own or applied settings. Raises KairosError."""
    applied = host.state_directory / APPLIED_SETTINGS
    for name, value in await _run_config([*host.config_paths, *([str(applied)] if is_present(applied) else [])]):
        if name in LIMITS:
            yield [name, value]


def _key(paths: Sequence[str]) -> str:
    """Return a hash of all that the result depends on. Raises ConfigError."""
    program = __version__, os.path.realpath(__file__), socket.gethostname()
    return sha256(repr((program, read_documents([Path(each) for each in paths]))).encode()).hexdigest()


def _read_cache(file: Path, key: str) -> list[list[Any]] | None:
    with suppress(OSError, ValueError, LookupError, TypeError):
        return [[name, value] for name, value in json.loads(file.read_bytes())[key]]
    return None


async def _run_config(paths: Sequence[str]) -> list[list[Any]]:
    command = (sys.executable, "-P", "-m", "kairos_app.cli", "config", "--json", "--", *paths)
    code, output, _ = await complete_program(*command, timeout=TIMEOUT)
    if code:
        raise OperationError("the machine's own files are not valid. Run there: kairos validate")
    return [[each["setting"], each["value"]] for each in json.loads(output)]
