"""Reads this machine's logs, findings and settings for the operator, without secrets."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
import tempfile
from base64 import b64encode
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from typing import Any

from kairos_app.doctor.agent_log import agent_log
from kairos_core import JobHost
from kairos_core.host.deployed_manifests import DeployedManifests
from kairos_core.host.written_files import WrittenFiles
from kairos_fleet.remote.own_settings import limits_in_force, own_settings
from kairos_fleet.remote.request import MAX_BUNDLE, MAX_FINDINGS, MAX_LINE, Query
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.service.supervisor import complete_program

DOCTOR_TIMEOUT = 240.0
"""Seconds that `kairos doctor` may take. With a bundle, it runs a dozen other programs."""

PIECE = 45_000
"""Bytes of a support bundle in one item."""

_FINDING_FIELDS = ("check", "verdict", "message", "remedy", "code", "subject", "commands")

# A log is redacted line by line, and may begin inside a private key. PEM has 64 characters in a line, OpenSSH 70.
_BASE64 = re.compile(r"[A-Za-z0-9+/]+={0,2}")
_HEXADECIMAL = re.compile(r"[0-9a-f]+")
_KEY_LINE_LENGTHS = (64, 70)


def read(host: JobHost, query: Query) -> AsyncGenerator[Any]:
    """Yield the requested log lines or settings, or the findings and then chunks of a bundle. Raises KairosError."""
    if query.subject == "settings":
        return own_settings(host)
    if query.subject == "files":
        return _foreign_files(host, query)
    if query.subject == "objects":
        return _deployed_objects(host, query)
    if query.subject == "limits":
        return limits_in_force(host)
    return _log(host, query) if query.subject in ("agent", "engine") else _doctor(host, query.subject == "bundle")


async def _log(host: JobHost, query: Query) -> AsyncGenerator[str]:
    lines = await _open_log(host, query)
    is_key = False
    try:
        async for line in lines:
            start, space, word = line.rstrip().rpartition(" ")
            is_full = len(word) in _KEY_LINE_LENGTHS and not _HEXADECIMAL.fullmatch(word)
            is_hidden = (is_full or is_key) and bool(_BASE64.fullmatch(word))
            is_key = is_hidden and is_full
            text = host.redact(f"{start}{space}***" if is_hidden else line)
            yield text if len(text) <= MAX_LINE else f"{text[: MAX_LINE - 1]}…"
    finally:
        if isinstance(lines, AsyncGenerator):
            await lines.aclose()


async def _open_log(host: JobHost, query: Query) -> AsyncIterator[str]:
    if query.subject == "agent":
        return agent_log(query.lines, follow=query.follow)
    service = await host.engine.service() if host.engine else None
    if service is None:
        raise OperationError("Kubernetes is not installed on the machine")
    return service.log(query.lines, follow=query.follow)


async def _foreign_files(host: JobHost, query: Query) -> AsyncGenerator[str]:
    written = WrittenFiles(host.state_directory)
    for path in query.paths:
        if await asyncio.to_thread(written.is_foreign, path):
            yield path


async def _deployed_objects(host: JobHost, query: Query) -> AsyncGenerator[list[str]]:
    deployed = DeployedManifests(host.state_directory)
    for path in query.paths:
        with disk_errors(f"read {path}"):
            names = await asyncio.to_thread(deployed.objects, path)
        for name in names:
            yield [path, name[:MAX_LINE]]


async def _doctor(host: JobHost, with_bundle: bool) -> AsyncGenerator[dict[str, Any]]:
    """Run `kairos doctor` in a child process, so that the checks neither block the agent nor increase its memory."""
    with disk_errors("write a temporary file"), tempfile.TemporaryDirectory(prefix="kairos-doctor-") as directory:
        bundle = Path(directory, "bundle.tar.gz")
        options = [f"--api=unix://{host.api_socket}", *(f"--config={path}" for path in host.config_paths)]
        options += [f"--bundle={bundle}"] * with_bundle
        command = (sys.executable, "-m", "kairos_app.cli", "doctor", "--json", "--no-loss-risks", *options)
        _, output, errors = await complete_program(*command, timeout=DOCTOR_TIMEOUT)
        try:
            findings = json.loads(output)
        except ValueError:
            raise OperationError(
                f"kairos doctor failed on the machine: {errors.strip().rpartition(os.linesep)[2]}"
            ) from None
        data = await asyncio.to_thread(_read_bundle, bundle) if with_bundle else b""
    for finding in findings[:MAX_FINDINGS]:
        yield {name: _redacted(host, finding[name]) for name in _FINDING_FIELDS}
    for offset in range(0, len(data), PIECE):
        yield {"bundle": b64encode(data[offset : offset + PIECE]).decode()}


def _redacted(host: JobHost, value: str | list[str]) -> str | list[str]:
    """Return a field of a finding without secrets. `commands` is a list."""
    if isinstance(value, list):
        return [host.redact(each)[:MAX_LINE] for each in value]
    return host.redact(value)[:MAX_LINE]


def _read_bundle(path: Path) -> bytes:
    if path.stat().st_size > MAX_BUNDLE:
        raise OperationError(
            "the machine's support bundle is too large to send. Run on that machine: kairos doctor --bundle FILE"
        )
    return path.read_bytes()
