"""The place from which a command gets a Kubernetes release."""

from __future__ import annotations

from pathlib import Path

from kairos_app.cli.downloads import announce_download
from kairos_sdk.engine.release_source import LARGEST, LARGEST_CHECKSUMS, TIMEOUTS, LocalFile
from kairos_sdk.engine.release_source import ReleaseSource as SilentSource

__all__ = ["LARGEST", "LARGEST_CHECKSUMS", "TIMEOUTS", "LocalFile", "ReleaseSource"]


class ReleaseSource(SilentSource):
    """The value of --from, or the engine's server. Prints the progress of its downloads."""

    def __init__(self, place: str, downloads: Path) -> None:
        super().__init__(place, downloads, on_download=announce_download)
