"""The pinned release of restic, and its download. The functions block."""

from __future__ import annotations

import os
import platform
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_core import EngineError
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.files import file_digest

if TYPE_CHECKING:
    from kairos_sdk.host.download import Downloader

VERSION = "0.18.1"

SHA256 = {
    "amd64": "680838f19d67151adba227e1570cdd8af12c19cf1735783ed1ba928bc41f363d",
    "arm64": "87f53fddde38764095e9c058a3b31834052c37e5826d2acf34e18923c006bd45",
}
"""The hash of the compressed release file for each CPU. Only this decides whether a file is restic."""

RELEASES = "https://github.com/restic/restic/releases/download"

VARIABLE = "KAIROS_RESTIC_URL"
"""The environment variable that names a mirror of `RELEASES`. The value `off` forbids the download."""

LARGEST = 32 << 20
"""Bytes that a server or a peer may send. A release file has about 12 MB."""

SILENCE = 8.0
"""Seconds that the server may send nothing. The next attempt resumes a download, so each one can give up early."""


def this_arch() -> str:
    """Return restic's name for this machine's CPU."""
    return {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine().lower())


def file_name(arch: str) -> str:
    """Return the name of a release file."""
    return f"restic_{VERSION}_linux_{arch}.bz2"


def download(arch: str, directory: Path, stopped: threading.Event) -> Path:
    """Return the verified release file in a directory. Download it first if needed. Raises OperationError."""
    file = directory / file_name(arch)
    draft = directory / f".{file_name(arch)}.download"
    with disk_errors(f"use {directory}"):
        if not file.is_file() or file_digest(file) != SHA256[arch]:
            with _downloading(arch, stopped) as (downloader, url):
                downloader.file(url, draft, SHA256[arch], "")
            draft.replace(file)
    return file


def check_download(arch: str) -> None:
    """Raise OperationError unless this machine can reach a release file."""
    from kairos_sdk.host.download import TooLargeError  # noqa: PLC0415 - the HTTP client is rarely needed

    with _downloading(arch, threading.Event()) as (downloader, url), suppress(TooLargeError):
        downloader.read(url, "", limit=1)


@contextmanager
def _downloading(arch: str, stopped: threading.Event) -> Iterator[tuple[Downloader, str]]:
    base = os.environ.get(VARIABLE, "").rstrip("/") or RELEASES
    if base == "off":
        raise OperationError(f"the download is turned off by {VARIABLE}=off")
    if not re.fullmatch(r"(https?|file)://[^@?#\[\]\s]+|https?://\[[0-9a-fA-F:]+\][^@?#\s]*", base):
        raise OperationError(f"{VARIABLE} must be `off`, or an https, http or file URL without a login, ? and #")
    from kairos_sdk.host.download import Downloader, DownloadError, Timeouts  # noqa: PLC0415 - rarely needed
    from kairos_sdk.host.partial_download import InvalidReleaseError  # noqa: PLC0415

    url = f"{base}/v{VERSION}/{file_name(arch)}"
    try:
        yield Downloader("restic", largest=LARGEST, timeouts=Timeouts(SILENCE, pauses=()), stopped=stopped), url
    except DownloadError as error:
        raise OperationError(f"cannot download it from {base}: {error.reason}") from None
    except InvalidReleaseError:
        raise OperationError(f"the file from {base} does not match the pinned SHA-256") from None
    except EngineError as error:
        raise OperationError(str(error).rstrip(". ")) from None
