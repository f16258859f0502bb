"""Changes the version of k0s. Source: docs/upgrade.md and .github/workflows/release.yml of k0sproject/k0s."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from kairos_core import ReleaseFile
from kairos_core.interfaces.upgrade import MirrorScope
from kairos_core.version import version_numbers
from kairos_engine_k0s.binary import find_program, program_version
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import value_at

_ETCD_VERSIONS = {"v1.31.0+k0s.0": "3.5.0", "v1.33.8+k0s.1": "3.5.26", "v1.34.0+k0s.0": "3.6.0"}
"""Source: embedded-bins/Makefile.variables."""

_MIRROR = re.compile(r"^[^#\n]*(registry\.mirrors\.|config_path\s*=)", re.MULTILINE)
_BUNDLE_RENAMED = (1, 36, 1)


def mirror_scope(config: Mapping[str, Any], disk: Disk) -> MirrorScope:
    """Return which nodes get k0s' images from a mirror. `config` is `k0s.config`. Blocks.

    Source: docs.k0sproject.io, configuration (spec.images) and runtime (containerd's drop-in files).
    """
    if value_at(config, "spec", "images", "repository"):
        return MirrorScope.CLUSTER
    drop_ins = disk.path("/etc/k0s/containerd.d").glob("*.toml")
    has_mirror = any(_MIRROR.search(each.read_text(errors="replace")) for each in drop_ins)
    return MirrorScope.NODE if has_mirror else MirrorScope.NONE


class K0sUpgrader(BinaryUpgrader):
    """Replaces the k0s binary. k0s migrates its data when it starts."""

    engine = "k0s"
    url = "https://github.com/k0sproject/k0s/releases/download"
    programs = ("k0s",)
    import_directory = "images"
    etcd_versions = _ETCD_VERSIONS
    etcd_directory = "etcd/member"
    etcd_database = f"{etcd_directory}/snap/db"
    first_build = "k0s.0"
    cgroup_v1_fix = "add --kubelet-extra-args=--fail-cgroupv1=false to k0s.args and k0s-worker.args"

    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        sums = f"{version}/sha256sums.txt"
        suffix = f"{version}-{architecture}"
        is_renamed = version_numbers(version) >= _BUNDLE_RENAMED
        bundle = f"{version}-linux-{architecture}.tar" if is_renamed else suffix
        return (
            ReleaseFile(name="k0s", path=f"{version}/k0s-{suffix}", checksums=sums),
            ReleaseFile(
                name="images.tar", path=f"{version}/k0s-airgap-bundle-{bundle}", checksums=sums, is_images=True
            ),
        )

    def find(self, name: str) -> str | None:
        return find_program(self.disk.root)

    async def version_of(self, name: str, path: str) -> str:
        return await program_version(path)
