"""Records with which configuration files the agent has started, so that `kairos install` notices an edit."""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from pathlib import Path

from kairos_core.host.files import write_whole
lazy from kairos_core.registry.configuration import Documents  # an agent must not load pydantic

RECORD = "files.sha256"
"""The file in the agent's run directory."""


def digest_of(documents: Documents) -> str:
    """Return a hash of the texts of some configuration files."""
    return hashlib.sha256(json.dumps([text for _, text in documents]).encode()).hexdigest()


def record_start(run_directory: Path, digest: str) -> None:
    """Save the `digest_of` the agent's files. The agent also works without that record."""
    with suppress(OSError):
        write_whole(run_directory / RECORD, digest.encode(), is_durable=False)


def were_edited(run_directory: Path, documents: Documents) -> bool:
    """Return True if the agent is known to have started with other files than these."""
    try:
        return (run_directory / RECORD).read_bytes() != digest_of(documents).encode()
    except OSError:
        return False
