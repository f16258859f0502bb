"""Records the commit in a build, and generates the extras of kairos-core: `default` (plugins) and `testing`.

In an index or a directory of wheels, pip finds a plugin by name. An install from git has neither, so the extras then
refer to the plugins in the same repository. uv finds them through `tool.uv.sources`.
"""

from __future__ import annotations

import re
import runpy
import subprocess
import tempfile
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit, urlunsplit

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

BUNDLE = (
    *("discovery_mdns", "discovery_dht", "discovery_portmap", "discovery_relay", "transport_tls"),
    *("store_sqlite", "net_vpn", "net_kubevip", "engine_k3s", "names", "shares", "fleet", "volumes", "deploy"),
    *("apps", "images", "failover", "notify", "cluster_test", "each"),
)
"""The directories of the bundled plugins. Omitting one turns its feature off."""

VERSIONS = ">=0.9,<0.10"

CHECKOUT = re.compile(r"/pip-(install|req-build)-[^/]+(/[^/]+)?$")
"""Matches pip's clone directories. Releases are never built there, so no direct reference reaches an index."""


class CustomMetadataHook(MetadataHookInterface):
    """Fills in the dynamic metadata of kairos-core, for hatchling."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Add the optional dependencies `default` and `testing` to the package metadata."""
        source = repository(Path(self.root))
        metadata["optional-dependencies"] = {
            "default": [requirement(f"plugins/{plugin}", source) for plugin in BUNDLE],
            "testing": [requirement("testing", source)],
        }


class CustomBuildHook(BuildHookInterface):
    """Adds commit.txt and constraints.txt to kairos_core, in the wheels and source distributions of a clone."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Write commit.txt to a temporary directory, so that the git clone stays unchanged."""
        self._directory = tempfile.TemporaryDirectory()
        commit = runpy.run_path(f"{self.root}/kairos_core/version.py")["commit_of_clone"]()
        if commit and version != "editable":
            file = Path(self._directory.name, "commit.txt")
            file.write_text(f"{commit}\n")
            build_data["force_include"][str(file)] = "kairos_core/commit.txt"
        constraints = Path(self.root, "constraints.txt")  # the versions that the nodes' archive gets
        if constraints.exists() and version != "editable":
            build_data["force_include"][str(constraints)] = "kairos_core/constraints.txt"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the temporary directory."""
        self._directory.cleanup()


def requirement(directory: str, source: str | None) -> str:
    """Return the pip requirement for the package in a directory: a git URL if `source` is set, else a version range."""
    name = f"kairos-{Path(directory).name.replace('_', '-')}"
    return f"{name} @ {source}#subdirectory={directory}" if source else f"{name}{VERSIONS}"


def repository(root: Path) -> str | None:
    """Return the URL and commit that pip cloned into this directory, or None if pip did not create it."""
    if not (CHECKOUT.search(root.as_posix()) and (root / ".git").exists()):
        return None
    url = urlsplit(git(root, "config", "--get", "remote.origin.url"))
    # A password must not get into the metadata, which every user of the machine may read.
    user = f"{url.username}@" if url.username and url.scheme == "ssh" else ""
    clean = url._replace(netloc=user + url.netloc.rpartition("@")[2])
    return f"git+{urlunsplit(clean)}@{git(root, 'rev-parse', 'HEAD')}"


def git(root: Path, *arguments: str) -> str:
    """Run git in the repository and return its output."""
    return subprocess.run(["git", *arguments], cwd=root, check=True, capture_output=True, text=True).stdout.strip()
