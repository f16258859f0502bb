"""The optional ability of an engine to change its version."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from types import MappingProxyType

from kairos_core.errors import EngineError

__all__ = ["MirrorScope"]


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


class MirrorScope(StrEnum):
    """The nodes for which a machine's settings name a registry mirror, or a proxy, for the engine's own images."""

    NONE = ""
    NODE = "node"
    CLUSTER = "cluster"


class Upgrader(ABC):
    """Changes the version of an engine on this machine. Methods raise EngineError, and are safe to repeat.

    `engine` is the name under which the engine is registered, and `url` the address of its releases.
    """

    engine: str
    url: str
    cluster_version: str = ""
    """The masters' version, if known before the first start. An engine downloads it rather than the newest one."""
    mirror_variables: tuple[str, str] = ("", "")
    """The environment variables that name a mirror of the releases, and one of the channels, for commands."""
    etcd_versions: Mapping[str, str] = MappingProxyType({})
    """The oldest etcd that a release has, by the name of the first release for which that holds.

    With it, no master skips a version that etcd requires, or goes back to an etcd that cannot open its data. Leave it
    empty if etcd's minor version changes only with that of Kubernetes, and needs no such step.
    """

    @abstractmethod
    def release_name(self, version: str) -> str:
        """Return the full name of a release, such as v1.34.3+k3s1 for 1.34.3. Needs no installed engine."""

    def version_problem(self, version: str) -> str:
        """Return why Kairos does not support a release, without advice; otherwise "". Needs no installed engine.

        Nothing installs such a release. One that already runs must keep running.
        """
        return ""

    def channel_release(self, channel: str, mirror: str = "") -> str:
        """Look up the newest release of a channel, such as stable or v1.34. Blocks, and needs no installed engine.

        `mirror` is the URL of a server that replaces the engine's own for channels.
        """
        raise EngineError(f"{self.engine} has no channel {channel}, so look up the exact version in its releases.")

    @abstractmethod
    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        """Return the files of a release for a CPU architecture, such as amd64 or arm64. Needs no installed engine."""

    @abstractmethod
    async def installed(self) -> str | None:
        """Return the name of the installed release, or None. If its binaries differ in version, return the oldest."""

    def expected_version(self) -> str:
        """Return the release that an upgrade or a setting has last chosen, or "". Other tools may have replaced it."""
        return ""

    def is_from_os_image(self) -> bool:
        """Return True if the installed release is part of an immutable OS image, whose upgrades replace it."""
        return False

    def has_copied_images(self) -> bool:
        """Return True if this machine got the engine's container images as a file, and so may reach no registry."""
        return False

    def mirror_scope(self) -> MirrorScope:
        """Return which nodes can pull the engine's images from a mirror because of this machine's settings."""
        return MirrorScope.NONE

    async def local_files(self) -> Mapping[str, Path]:
        """Return the installed release's files, named as for `stage`, if this machine may be unable to download them.

        The names of image archives contain `.tar`. Before the installation, these are the files that it will use.
        """
        return {}

    def has_etcd(self) -> bool:
        """Return True if this machine has the data of a member of etcd. Needed only with `etcd_versions`."""
        return False

    async def observed_etcd_versions(self) -> Mapping[str, str]:
        """Return the version of this machine's etcd data, by release: now for the installed one, and last for others.

        It corrects `etcd_versions` before a master goes back. Without it, only that table decides.
        """
        return {}

    def minor_upgrade_problem(self, installed: str) -> str:
        """Return why this machine must not move to the next minor version yet, and what to do; otherwise ""."""
        return ""

    @abstractmethod
    async def stage(self, version: str, files: Mapping[str, Path]) -> None:
        """Copy a release's files to this machine, and check that they can run. The running Kubernetes is not changed.

        `files` may be empty for the version that the last `switch` has replaced. For the installed version, it may have
        only image archives. An engine may import images at once, because pods of the new version can arrive early.
        """

    async def migrate(self, version: str) -> None:  # noqa: B027 - most engines do this when they start
        """Prepare the cluster and this node's configuration for the new version, while Kubernetes is running."""

    @abstractmethod
    async def switch(self, version: str) -> None:
        """Install a version that `stage` has copied, or go back to the previous one. Never runs during `apply`.

        The next `Engine.apply` restarts Kubernetes. From now on, the engine ignores any version in its settings.
        """

    async def confirm(self, version: str) -> None:  # noqa: B027 - optional
        """Wait until this version runs. Needed only if the engine's status may still describe the old version."""
