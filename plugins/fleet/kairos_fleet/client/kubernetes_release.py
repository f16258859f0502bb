"""Fetches and verifies a Kubernetes release from a URL or directory, on the administrator's machine. Calls block."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from urllib.parse import quote

import click

from kairos_core import EngineError, ReleaseFile
from kairos_fleet.client.transfers import DownloadPrinter
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.files import file_digest
from kairos_sdk.blobs.store import Blob
from kairos_sdk.host.checksums import parse_checksums
from kairos_sdk.host.download import Downloader, DownloadError, Timeouts, TooLargeError
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.text import clean

TIMEOUTS = Timeouts(silence=30.0, total=math.inf, pauses=())
"""The administrator watches the download, and can interrupt or repeat it."""

LARGEST = 4 << 30
"""Bytes of a release file. The limit stops a wrong server from filling the disk."""

LARGEST_CHECKSUMS = 1 << 20
"""Bytes of a file of checksums. The limit stops a wrong server from filling the memory."""

_DAMAGED = "is damaged: it is empty, or does not match its checksum. Nothing was changed"
_ADVICE = "Check the version, or get the files elsewhere: --from DIRECTORY|URL"
_OUTAGE_ADVICE = "Check the network, and repeat the command to continue. Or use other files: --from DIRECTORY|URL"

_ELF_MACHINES = {62: "amd64", 183: "arm64", 40: "arm", 243: "riscv64", 21: "ppc64le", 22: "s390x"}
"""By `e_machine`. Source: the System V ABI, "ELF Header"."""


@dataclass(frozen=True, slots=True)
class LocalFile:
    """A release file on this machine. `is_verified` is False if the file `checksums` beside it does not list it."""

    path: Path
    blob: Blob
    is_verified: bool
    checksums: str = field(default="", kw_only=True)


class ReleaseSource:
    """The URL of a server, or a directory. Downloads go into the directory `downloads`. Methods raise FleetError."""

    def __init__(self, place: str, downloads: Path) -> None:
        self._place = place.rstrip("/") or "/"
        self._downloads = downloads
        self.is_directory = "://" not in place
        if self.is_directory and not Path(place).is_dir():
            raise FleetError(f"{place} is not a directory. --from needs a directory, or an https or http URL")
        if not self.is_directory and (not place.startswith(("https://", "http://")) or "@" in place):
            raise FleetError("--from needs a directory, or an https or http URL without a login")

    def has(self, file: ReleaseFile, architecture: str) -> bool:
        """Return True if the source is a directory that contains the file."""
        return self.is_directory and self._find(file.path, architecture) is not None

    def get(self, file: ReleaseFile, architecture: str) -> LocalFile:
        """Fetch one file of a Kubernetes release, and verify its checksum and its CPU architecture."""
        name = PurePosixPath(file.path).name
        with disk_errors(f"get {name}"):
            path, expected = (self._from_directory if self.is_directory else self._from_server)(file, architecture)
            origin = path if self.is_directory else self._url(file.path)
            digest = file_digest(path)
            size = path.stat().st_size
            with path.open("rb") as stream:
                built_for = _elf_architecture(stream.read(20))
        if not size or expected not in (None, digest):
            raise FleetError(f"{origin} {_DAMAGED}")
        if built_for not in (None, architecture):
            raise FleetError(f"{origin} is built for {built_for}, not for {architecture}. Nothing was changed")
        return LocalFile(path, Blob(digest, size), expected is not None, checksums=PurePosixPath(file.checksums).name)

    def _from_directory(self, file: ReleaseFile, architecture: str) -> tuple[Path, str | None]:
        path = self._find(file.path, architecture)
        if path is None:
            name = PurePosixPath(file.path).name
            raise FleetError(
                f"{self._place} has no {name} for {architecture}. Put it there, or at {file.path} below it"
            )
        checksums = path.with_name(PurePosixPath(file.checksums).name)
        return path, _checksum(checksums.read_bytes(), path.name) if checksums.exists() else None

    def _find(self, path: str, architecture: str) -> Path | None:
        """Find a release file in a directory: try a mirror's layout, the architecture's subdirectory, then the top."""
        top = Path(self._place)
        name = PurePosixPath(path).name
        return next((each for each in (top / path, top / architecture / name, top / name) if each.is_file()), None)

    def _from_server(self, file: ReleaseFile, architecture: str) -> tuple[Path, str]:
        name = PurePosixPath(file.path).name
        url = self._url(file.checksums)
        path = self._downloads / f"{architecture}-{name}"
        downloader = Downloader("Kubernetes", largest=LARGEST, timeouts=TIMEOUTS, on_progress=DownloadPrinter())
        try:
            expected = _checksum(downloader.read(url, _ADVICE, LARGEST_CHECKSUMS), name)
            if expected is None:
                raise FleetError(f"{url} has no checksum of {name}, so it cannot be verified")
            url = self._url(file.path)
            click.echo(f"Downloading {url}", err=True)
            downloader.file(url, path, expected, _ADVICE)
        except DownloadError as error:
            advice = _OUTAGE_ADVICE if error.is_transient else _ADVICE
            raise FleetError(f"cannot download {url}: {clean(error.reason, 200)}. {advice}") from None
        except TooLargeError:
            raise FleetError(f"{url} is too large for a file of a release. Check --from") from None
        except InvalidReleaseError:
            raise FleetError(f"{url} {_DAMAGED}") from None
        except EngineError as error:  # the disk
            raise FleetError(str(error)) from None
        return path, expected

    def _url(self, path: str) -> str:
        return f"{self._place}/{quote(path)}"


def _checksum(content: bytes, name: str) -> str | None:
    listed = parse_checksums(content)
    return listed.get(name) or listed.get("")


def _elf_architecture(header: bytes) -> str | None:
    """Return the architecture of a Linux binary, or None for another file or an unknown architecture."""
    if len(header) < 20 or not header.startswith(b"\x7fELF"):
        return None
    return _ELF_MACHINES.get(int.from_bytes(header[18:20], "big" if header[5] == 2 else "little"))
