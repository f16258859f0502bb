"""Gets and verifies a Kubernetes release from a URL or directory, on the administrator's machine. Calls block."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from urllib.parse import quote

from kairos_core.errors import EngineError
from kairos_core.interfaces.upgrade import ReleaseFile, Upgrader
from kairos_sdk.blobs.store import Blob
from kairos_sdk.engine.release_directory import ReleaseDirectory, local_path
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.checksums import parse_checksums
from kairos_sdk.host.download import Downloader, DownloadError, Timeouts, TooLargeError
from kairos_sdk.host.files import file_digest
from kairos_sdk.host.partial_download import InvalidReleaseError
from kairos_sdk.text import clean
from kairos_sdk.transfers.watch import TransferState

TIMEOUTS = Timeouts(silence=30.0, total=math.inf, pauses=())
"""The administrator watches the download, and can interrupt or repeat it."""

LARGEST = 4 << 30
"""Bytes of a release file. The limit stops a wrong server from filling the disk."""

LARGEST_CHECKSUMS = 1 << 20
"""Bytes of a file of checksums. The limit stops a wrong server from filling the memory."""

_ARCHIVE_SUFFIXES = (".tar.zst", ".tar.gz", ".tar")
_DAMAGED = "is damaged: it is empty, or does not match its checksum. Nothing was changed"

_ELF_MACHINES = {62: "amd64", 183: "arm64", 40: "arm", 243: "riscv64", 21: "ppc64le", 22: "s390x"}
"""By `e_machine`. Source: the System V ABI, "ELF Header"."""


@dataclass(frozen=True, slots=True)
class LocalFile:
    """A release file on this machine. `is_verified` is False if the file `checksums` beside it does not list it."""

    path: Path
    blob: Blob
    is_verified: bool
    checksums: str = ""


class ReleaseSource:
    """The URL of a server, or a directory. Downloads go into the directory `downloads`. Methods raise OperationError.

    A directory from `kairos fetch` is verified at once. `on_download` gets the URL of each download, and returns a
    function for its progress. Errors suggest `option` as the way to name another place.
    """

    def __init__(
        self,
        place: str,
        downloads: Path,
        *,
        on_download: Callable[[str], Callable[[TransferState], None]] | None = None,
        option: str = "--from",
    ) -> None:
        self._place = place.rstrip("/") or "/"
        self._downloads = downloads
        self._on_download = on_download
        self._option = option
        self._advice = f"Check the version, or get the files elsewhere: {option} DIRECTORY|URL"
        self._checksums: dict[str, bytes] = {}
        path = local_path(place)
        self.is_directory = path is not None
        if path and not path.is_dir():
            raise OperationError(f"{place} is not a directory. {option} needs a directory, or an https or http URL")
        if not path and (not place.startswith(("https://", "http://")) or "@" in place):
            raise OperationError(f"{option} needs a directory, or an https or http URL without a login")
        self.directory = ReleaseDirectory(path) if path else None
        if self.directory:
            self.directory.verify()

    def files(self, upgrader: Upgrader, version: str, architecture: str, *, images: bool) -> dict[str, LocalFile]:
        """Get the files of a version, by their names for `Upgrader.stage`.

        With `images`, the release's container images are required. A directory gives all images that it has.
        """
        found = {}
        for file in upgrader.release_files(version, architecture):
            if not file.is_images or images or self.has(file, architecture):
                offered = self.offered(file, architecture)
                found[offered.name] = self.get(offered, architecture)
        for path in self.directory.images(architecture) if self.directory else ():
            further = ReleaseFile(name=path.name, path=f"{architecture}/{path.name}", checksums="SHA256SUMS")
            found[further.name] = self.get(further, architecture)
        return found

    def has(self, file: ReleaseFile, architecture: str) -> bool:
        """Return True if the source is a directory that contains the file."""
        directory = self.directory
        return directory is not None and any(directory.find(each.path, architecture) for each in forms_of(file))

    def check_offers(self, upgrader: Upgrader, version: str, architecture: str) -> None:
        """Raise OperationError unless the source answers, and has a release. This downloads only its checksums."""
        file = next(each for each in upgrader.release_files(version, architecture) if not each.is_images)
        if not self.directory:
            self.checksums(file, architecture)
        elif not self.has(file, architecture):
            raise OperationError(f"{self._place} has no {file.path} for {architecture}")

    def offered(self, file: ReleaseFile, architecture: str) -> ReleaseFile:
        """Return a file as the source has it: an archive of images may be compressed in another way."""
        if self.directory:
            return next((each for each in forms_of(file) if self.directory.find(each.path, architecture)), file)
        listed = parse_checksums(self.checksums(file, architecture))
        return next((each for each in forms_of(file) if PurePosixPath(each.path).name in listed), file)

    def checksums(self, file: ReleaseFile, architecture: str) -> bytes:
        """Return the content of the release's file with the checksum of `file`. A directory may lack it."""
        if self.directory:
            path = self.directory.find(file.checksums, architecture)
            with disk_errors(f"read {path}"):
                return path.read_bytes() if path else b""
        url = self._url(file.checksums)
        if url not in self._checksums:
            with self._downloading(url) as downloader:
                self._checksums[url] = downloader.read(url, self._advice, LARGEST_CHECKSUMS)
        return self._checksums[url]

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
            raise OperationError(f"{origin} {_DAMAGED}")
        if built_for not in (None, architecture):
            raise OperationError(f"{origin} is built for {built_for}, not for {architecture}. Nothing was changed")
        return LocalFile(path, Blob(digest, size), expected is not None, checksums=PurePosixPath(file.checksums).name)

    def _from_directory(self, file: ReleaseFile, architecture: str) -> tuple[Path, str | None]:
        assert self.directory is not None
        path = self.directory.find(file.path, architecture)
        if path is None and self.directory.is_fetched:
            raise OperationError(
                f"{self._place} has no {file.path} for {architecture}. Run kairos fetch on it for that version, with "
                f"--arch {architecture}"
            )
        if path is None:
            name = PurePosixPath(file.path).name
            raise OperationError(
                f"{self._place} has no {name} for {architecture}. Put it there, or at {file.path} below it"
            )
        return path, self.directory.checksum(path, PurePosixPath(file.checksums).name)

    def _from_server(self, file: ReleaseFile, architecture: str) -> tuple[Path, str]:
        name = PurePosixPath(file.path).name
        listed = parse_checksums(self.checksums(file, architecture))
        expected = listed.get(name) or listed.get("")
        if expected is None:
            raise OperationError(f"{self._url(file.checksums)} has no checksum of {name}, so it cannot be verified")
        url = self._url(file.path)
        path = self._downloads / f"{architecture}-{name}"
        with self._downloading(url) as downloader:
            downloader.on_progress = self._on_download(url) if self._on_download else None
            downloader.file(url, path, expected, self._advice)
        return path, expected

    @contextmanager
    def _downloading(self, url: str) -> Iterator[Downloader]:
        try:
            yield Downloader("Kubernetes", largest=LARGEST, timeouts=TIMEOUTS)
        except DownloadError as error:
            advice = self._advice
            if error.is_transient:
                advice = "Check the network, and repeat the command to continue. Or use other files: "
                advice += f"{self._option} DIRECTORY|URL"
            raise OperationError(f"cannot download {url}: {clean(error.reason, 200)}. {advice}") from None
        except TooLargeError:
            raise OperationError(f"{url} is too large for a file of a release. Check {self._option}") from None
        except InvalidReleaseError:
            raise OperationError(f"{url} {_DAMAGED}") from None
        except EngineError as error:  # the disk
            raise OperationError(str(error)) from None

    def _url(self, path: str) -> str:
        return f"{self._place}/{quote(path)}"


def forms_of(file: ReleaseFile) -> Iterator[ReleaseFile]:
    """Yield a file, and for a compressed archive of images also its other forms."""
    yield file
    if file.is_images and file.path.endswith(best := _ARCHIVE_SUFFIXES[0]):
        for suffix in _ARCHIVE_SUFFIXES[1:]:
            yield replace(file, name=file.name.replace(best, suffix), path=file.path.removesuffix(best) + suffix)


def _elf_architecture(header: bytes) -> str | None:
    """Return the architecture of a Linux binary, or None for another file or an unknown architecture."""
    if len(header) < 20 or not header.startswith(b"\x7fELF"):
        return None
    return _ELF_MACHINES.get(int.from_bytes(header[18:20], "big" if header[5] == 2 else "little"))
