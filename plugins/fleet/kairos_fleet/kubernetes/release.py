"""Fetches and verifies a Kubernetes release from a URL or directory, on the administrator's machine. Calls block."""

from __future__ import annotations

from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path, PurePosixPath
from typing import Any
from urllib.parse import quote, urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

import click

from kairos_core import ReleaseFile
from kairos_fleet.blobs.store import Blob
from kairos_fleet.errors import FleetError, disk_errors
from kairos_fleet.files import file_digest
from kairos_fleet.text import clean
from kairos_sdk.host.checksums import parse_checksums

SILENCE = 30.0
"""Seconds that a server may send nothing."""

LARGEST, LARGEST_CHECKSUMS = 4 << 30, 1 << 20
"""Bytes of a release file, and of a file of checksums. They stop a wrong server from filling the disk or the memory."""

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
        self._place, self._downloads = place.rstrip("/") or "/", downloads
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
            digest, size = file_digest(path), path.stat().st_size
            with path.open("rb") as stream:
                built_for = _elf_architecture(stream.read(20))
        if not size or expected not in (None, digest):
            raise FleetError(f"{origin} is damaged: it is empty, or does not match its checksum. Nothing was changed")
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
        return path, _checksum(checksums, path.name) if checksums.exists() else None

    def _find(self, path: str, architecture: str) -> Path | None:
        """Find a release file in a directory: try a mirror's layout, the architecture's subdirectory, then the top."""
        top, name = Path(self._place), PurePosixPath(path).name
        return next((each for each in (top / path, top / architecture / name, top / name) if each.is_file()), None)

    def _from_server(self, file: ReleaseFile, architecture: str) -> tuple[Path, str]:
        name = PurePosixPath(file.path).name
        checksums, path = self._downloads / "checksums", self._downloads / f"{architecture}-{name}"
        _download(self._url(file.checksums), checksums, LARGEST_CHECKSUMS)
        expected = _checksum(checksums, name)
        if expected is None:
            raise FleetError(f"{self._url(file.checksums)} has no checksum of {name}, so it cannot be verified")
        click.echo(f"Downloading {self._url(file.path)}", err=True)
        _download(self._url(file.path), path, LARGEST)
        return path, expected

    def _url(self, path: str) -> str:
        return f"{self._place}/{quote(path)}"


class _Redirects(HTTPRedirectHandler):
    """Follows redirects, except from HTTPS to anything else."""

    def redirect_request(self, req: Request, *arguments: Any) -> Request | None:
        is_safe = urlsplit(arguments[-1]).scheme in ("https", req.type)
        return super().redirect_request(req, *arguments) if is_safe else None


def _download(url: str, path: Path, limit: int) -> None:
    request = Request(url, headers={"User-Agent": "kairos"})  # noqa: S310 - the scheme was checked
    try:
        with build_opener(_Redirects()).open(request, timeout=SILENCE) as response, path.open("wb") as output:
            while chunk := response.read(1 << 16):
                if output.write(chunk) and output.tell() > limit:
                    raise FleetError(f"{url} is too large for a file of a release. Check --from")
    except (OSError, HTTPException, ValueError) as error:
        getattr(error, "close", lambda: None)()  # an HTTPError holds the connection
        advice = "Check the version, or get the files elsewhere: --from DIRECTORY|URL"
        raise FleetError(f"cannot download {url}: {clean(str(error), 200)}. {advice}") from None


def _checksum(file: Path, name: str) -> str | None:
    listed = parse_checksums(file.read_bytes())
    return listed.get(name) or listed.get("")


def _elf_architecture(header: bytes) -> str | None:
    """Return the architecture of a Linux binary, or None for another file or an unknown architecture."""
    if len(header) < 20 or not header.startswith(b"\x7fELF"):
        return None
    return _ELF_MACHINES.get(int.from_bytes(header[18:20], "big" if header[5] == 2 else "little"))
