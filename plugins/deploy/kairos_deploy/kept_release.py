"""Finds the Kubernetes that a cluster or its outside copy has kept, so that `kairos deploy` needs no other source."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import click

from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
from kairos_core import KairosError
from kairos_deploy.archives import sha256_of
from kairos_deploy.bridge import Bridge
from kairos_deploy.config_file import RELEASE, ConfigFile
from kairos_sdk.engine.release_directory import rebuild_directory
from kairos_sdk.engine.release_source import ReleaseSource


@dataclass(frozen=True, slots=True)
class ClusterRelease:
    """The version of k3s of which a cluster has files, or "". `files` has their names by CPU architecture."""

    version: str = ""
    files: Mapping[str, Sequence[str]] = field(default_factory=dict)

    @classmethod
    async def read(cls, bridge: Bridge) -> ClusterRelease:
        """Read the cluster's definition. Without the plugin fleet, there is none."""
        definition = (await bridge.get("rollouts")).get("definition", {})
        match definition.get("targets", {}).get("kubernetes"):
            case {"version": str(version), "files": dict(files)} if files and RELEASE.fullmatch(version):
                return cls(version, {architecture: list(names) for architecture, names in files.items()})
        return cls()

    def is_complete_for(self, architecture: str) -> bool:
        """Return True if a machine gets k3s and its images from the others."""
        return any(name.startswith("images.tar") for name in self.files.get(architecture, ()))


def rebuild_source(config: ConfigFile, architectures: set[str]) -> ReleaseSource | None:
    """Return the release that `kairos init --from` has saved for this file, if it has all these CPUs."""
    if not config.summary.rebuilds:
        return None
    directory = rebuild_directory(config.summary.rebuilds)
    if not all((directory / each).is_dir() for each in architectures):
        return None
    source = ReleaseSource(str(directory), directory)
    pinned = config.install_setting("version")
    return source if not pinned or (directory / pinned).is_dir() else None


async def approve_files(bridge: Bridge, cluster: str, files: Mapping[str, Sequence[Path]]) -> None:
    """Sign the hashes of the files that machines have got, by CPU architecture. A failure is only a warning.

    Later machines then accept these files from workers too, whose CPU no master may have.
    """

    def sign() -> None:
        with closing(ApiClient(bridge.api)) as client:
            signer = Signer.require(client, "approve the files of k3s")
            for architecture, paths in files.items():
                signer.set_value(f"fleet-release/{cluster}/{architecture}", [sha256_of(each) for each in paths])

    try:
        await asyncio.to_thread(sign)
    except (KairosError, OSError) as error:
        click.echo(f"Warning: later machines with another CPU than the masters' need --from, because {error}", err=True)
