"""Provides the restic program."""

from __future__ import annotations

from pathlib import Path

from kairos_sdk.errors import OperationError
from kairos_volumes.parts import Parts


async def restic_program(parts: Parts) -> Path:
    """Return the path of restic. Raises KairosError."""
    if not parts.settings.restic:
        raise OperationError("restic is missing. Set p2p.volumes.restic")
    return Path(parts.settings.restic)
