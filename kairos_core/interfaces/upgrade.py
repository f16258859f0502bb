"""The optional ability of an engine to change its version."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseFile:
    """A file of a release: a binary, or an archive of container images. `name` is its name for `Upgrader.stage`.

    `path` is its place below `Upgrader.url`, not yet quoted. `checksums` is the place of the file with its SHA-256,
    which has lines as sha256sum writes them, or only the hash.
    """

    name: str
    path: str
    checksums: str
    is_images: bool = False


class Upgrader(ABC):
    """Changes the version of an engine on this machine. Methods raise EngineError, and are safe to repeat.

    `engine` is the name under which the engine is registered, and `url` the address of its releases.
    """

    engine: str
    url: str

    @abstractmethod
    def release_name(self, version: str) -> str:
        """Return the full name of a release, such as v1.34.3+k3s1 for 1.34.3. Also works on a laptop."""

    @abstractmethod
    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        """Return the files of a release for amd64, arm64, arm or another architecture. Also works on a laptop."""

    @abstractmethod
    async def installed(self) -> str | None:
        """Return the name of the installed release, or None. If the parts differ, return the oldest."""

    def minor_upgrade_problem(self, installed: str) -> str:
        """Return why this machine must not move to the next minor version yet, and what to do; otherwise ""."""
        return ""

    @abstractmethod
    async def stage(self, version: str, files: Mapping[str, Path]) -> None:
        """Copy the files of a release, and check that they run here. Nothing that runs changes.

        `files` may be empty for the version that the last `switch` has replaced.
        """

    async def migrate(self, version: str) -> None:  # noqa: B027 - most engines do this when they start
        """Update the cluster and this node's configuration for a staged version, while Kubernetes runs."""

    @abstractmethod
    async def switch(self, version: str) -> None:
        """Install a staged version, or the one that the last `switch` has replaced. Never called while `apply` runs.

        The next `Engine.apply` restarts Kubernetes. From now on, the engine ignores any version in its settings.
        """

    async def confirm(self, version: str) -> None:  # noqa: B027 - optional
        """Wait until this version runs, if the engine's status could still describe the previous one."""
