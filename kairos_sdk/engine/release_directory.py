"""Finds and checks the files of releases in a directory, whichever command or person has filled it. Calls block.

`kairos fetch` writes this layout, whose names are all valid on FAT32 and exFAT:

    kairos-0.9.0-linux-arm64.tar.gz   as in a release of Kairos
    v1.36.3+k3s1/k3s-arm64, ...       as on a mirror of the engine's releases
    restic_0.18.1_linux_arm64.bz2
    arm64/image-NAME.tar              one for each further container image
    kairos-fetch.json                 what was fetched
    SHA256SUMS                        all of these; it lists kairos-fetch.json only when nothing is missing

In other directories, a file may also be at the top, or in a subdirectory with the name of its architecture.
"""

from __future__ import annotations

import hashlib
import json
import re
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path, PurePosixPath
from urllib.parse import quote, unquote, urlsplit

from kairos_core.errors import EngineError
from kairos_core.interfaces.upgrade import Upgrader
from kairos_sdk.errors import OperationError, disk_errors
from kairos_sdk.host.checksums import parse_checksum_paths, parse_checksums
from kairos_sdk.host.files import file_digest
from kairos_sdk.system.directories import cache_directory
from kairos_sdk.text import clean

CHECKSUMS = "SHA256SUMS"
SUMMARY = "kairos-fetch.json"

BROUGHT_RELEASE = "/opt/kairos/k3s"
"""The directory on a machine to which `kairos deploy` copies k3s. It replaces the files there, and never edits them."""

IMAGE_PREFIX = "image-"
"""Starts the name of an archive with one container image that is not part of the engine's release."""

_REPAIR = "Nothing was changed. Copy the directory again, or run kairos fetch on it where there is internet access"


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    """What the last complete run of `kairos fetch` has gathered. `version` is that of the engine.

    `cluster` identifies the cluster's file that was read, with the version that it pinned. It is "" if there was no
    file, and None if the stored summary does not say.
    """

    engine: str
    version: str
    architectures: tuple[str, ...]
    images: tuple[str, ...] = ()
    cluster: str | None = None
    without_plugins: tuple[str, ...] = ()  # their distributions

    def to_bytes(self) -> bytes:
        """Return the content of the file SUMMARY."""
        return f"{json.dumps(asdict(self), indent=2)}\n".encode()


def local_path(place: str) -> Path | None:
    """Return the path that a path or a file URL names, or None for another URL."""
    if "://" not in place:
        return Path(place)
    if not place.startswith("file://"):
        return None
    from urllib.request import url2pathname  # noqa: PLC0415 - an agent loads no HTTP client

    return Path(url2pathname(urlsplit(place).path))


def rebuild_directory(rebuilds: str) -> Path:
    """Return where `kairos init --from` saves the release of the cluster that `ConfigSummary.rebuilds` names.

    Only that cluster's masters vouch for those files, so no other cluster may get them from a shared cache.
    """
    return cache_directory() / "rebuilds" / hashlib.sha256(rebuilds.encode()).hexdigest()[:16]


class ReleaseDirectory:
    """A directory with the files of releases. `listed` is its SHA256SUMS. Methods raise OperationError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.listed: dict[str, str] = {}
        with disk_errors(f"read {path / CHECKSUMS}"), suppress(FileNotFoundError):
            self.listed = parse_checksum_paths((path / CHECKSUMS).read_bytes())

    @property
    def is_fetched(self) -> bool:
        """True if `kairos fetch` has at least begun to write the directory."""
        return SUMMARY in self.listed or (self.path / SUMMARY).exists()

    def summary(self) -> Summary | None:
        """Return what `kairos fetch` has gathered here, or None if it has never finished."""
        with suppress(OSError, ValueError, LookupError, TypeError):
            saved = json.loads((self.path / SUMMARY).read_bytes())
            return Summary(
                engine=str(saved["engine"]),
                version=str(saved["version"]),
                architectures=tuple(map(str, saved["architectures"])),
                images=tuple(map(str, saved["images"])),
                cluster=saved.get("cluster"),
                without_plugins=tuple(map(str, saved.get("without_plugins", ()))),
            )
        return None

    def verify(self) -> None:
        """Read all files that `kairos fetch` has written, and raise if one is missing or damaged.

        Other directories may well have only some of the files that a release's SHA256SUMS lists.
        """
        if not self.is_fetched:
            return
        if SUMMARY not in self.listed:
            raise OperationError(
                f"{self.path} is incomplete: kairos fetch has not finished, or {CHECKSUMS} is missing or cut off. "
                f"{_REPAIR}"
            )
        for name in self.listed:
            if not (self.path / name).is_file():
                raise OperationError(f"{self.path} is incomplete: {clean(name, 200)} is missing. {_REPAIR}")
        for name in self.listed:
            if not self.is_intact(name):
                raise OperationError(
                    f"{self.path} is damaged: {clean(name, 200)} does not match {CHECKSUMS}. {_REPAIR}"
                )

    def is_intact(self, name: str) -> bool:
        """Return True if SHA256SUMS lists a file, and the file matches it."""
        file = self.path / name
        with disk_errors(f"read {file}"):
            return name in self.listed and file.is_file() and file_digest(file) == self.listed[name]

    def find(self, path: str, architecture: str) -> Path | None:
        """Find a file of a release: at its `path` on a mirror, in the architecture's subdirectory, or at the top."""
        name = PurePosixPath(path).name
        places = (path, quote(path), f"{architecture}/{name}", name)
        return next((self.path / each for each in places if (self.path / each).is_file()), None)

    def checksum(self, file: Path, checksums: str = CHECKSUMS) -> str | None:
        """Return the SHA-256 that a file must have: from the file `checksums` beside it, or else from SHA256SUMS."""
        published: dict[str, str] = {}
        beside = file.with_name(checksums)
        with disk_errors(f"read {beside}"), suppress(FileNotFoundError):
            published = parse_checksums(beside.read_bytes())
        return published.get(file.name) or published.get("") or self.listed.get(file.relative_to(self.path).as_posix())

    def version(self, upgrader: Upgrader) -> str | None:
        """Return the version of Kubernetes that the directory is meant for, or None if it names none or several."""
        if summary := self.summary():
            if summary.engine != upgrader.engine:
                raise OperationError(
                    f"{self.path} has the engine {clean(summary.engine)}, and the cluster runs {upgrader.engine}. "
                    "Give the cluster's file to kairos fetch, with --config"
                )
            return summary.version
        versions = self.versions(upgrader)
        return versions.pop() if len(versions) == 1 else None

    def versions(self, upgrader: Upgrader) -> set[str]:
        """Return the releases after which the directory or its subdirectories are named."""
        with disk_errors(f"read {self.path}"):
            names = [each.name for each in self.path.iterdir() if each.is_dir()]
        versions = set()
        for name in (*names, self.path.resolve().name):
            with suppress(EngineError):
                versions.add(upgrader.release_name(unquote(name)))
        return versions

    def images(self, architecture: str) -> list[Path]:
        """Return the archives of the further container images for an architecture."""
        pattern = rf"{re.escape(architecture)}/{IMAGE_PREFIX}[\w.-]+\.tar"
        return [self.path / name for name in sorted(self.listed) if re.fullmatch(pattern, name, re.ASCII)]

    def kairos_archive(self, architecture: str) -> Path | None:
        """Return the newest archive of Kairos for an architecture, or None."""
        return self._newest(f"kairos-[0-9]*-linux-{architecture}.tar.gz", architecture)

    def restic(self, architecture: str) -> Path | None:
        """Return the newest release file of restic for an architecture, or None."""
        return self._newest(f"restic_*_linux_{architecture}.bz2", architecture)

    def _newest(self, pattern: str, architecture: str) -> Path | None:
        def numbers(file: Path) -> list[int]:
            return [int(each) for each in re.findall("[0-9]+", file.name)]

        found = [*self.path.glob(pattern), *(self.path / architecture).glob(pattern)]
        return max(found, key=numbers, default=None)
