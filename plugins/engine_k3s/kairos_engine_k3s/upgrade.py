"""Changes the version of k3s. Source: docs.k3s.io/upgrades/manual."""

from __future__ import annotations

from collections.abc import Sequence

from kairos_core import ReleaseFile
from kairos_engine_k3s.binary import find_program, program_version
from kairos_engine_k3s.launch import VERSION_SETTING
from kairos_engine_k3s.release import FIRST_BUILD, RELEASES, assets_of, parse_version
from kairos_sdk.datastore.compatibility import version_numbers
from kairos_sdk.engine.binary_upgrader import BinaryUpgrader

BEFORE_ETCD_3_6 = "v1.33.7+k3s3"
"""The first release of k3s 1.33 with etcd 3.5.26. From an older etcd, removed members can come back in etcd 3.6, which
k3s 1.34 has. Source: k3s#13485 and k3s#13493."""

_ETCD_STEPS = {33: (BEFORE_ETCD_3_6, "3.5.26"), 36: ("v1.36.2+k3s1", "3.6.11")}
"""By minor version: its first release from which etcd can take the step to the next, and the etcd that this needs.
Source: etcd.io, upgrades/upgrade_3_7; docs.k3s.io, release-notes."""


class K3sUpgrader(BinaryUpgrader):
    """Replaces the k3s binary. k3s migrates its data when it starts."""

    engine = "k3s"
    url = RELEASES
    programs = ("k3s",)
    first_build = FIRST_BUILD
    cgroup_v1_fix = "add --kubelet-arg=fail-cgroupv1=false to k3s.args and k3s-agent.args"

    def release_files(self, version: str, architecture: str) -> Sequence[ReleaseFile]:
        assets = assets_of("armv7l" if architecture == "arm" else architecture)
        sums = f"{version}/{assets.sums}"
        return (
            ReleaseFile(name="k3s", path=f"{version}/{assets.program}", checksums=sums),
            ReleaseFile(name="images.tar.zst", path=f"{version}/{assets.images[0]}", checksums=sums, is_images=True),
        )

    def expected_version(self) -> str:
        return self.ordered or self.disk.read(VERSION_SETTING) or ""

    def minor_upgrade_problem(self, installed: str) -> str:
        numbers = version_numbers(installed, with_build=True) or ()
        for minor, (release, etcd) in _ETCD_STEPS.items():
            is_old = (1, minor) < numbers < (version_numbers(release, with_build=True) or ())
            if is_old and self.disk.path(f"{self.disk.state().data_directory}/server/db/etcd/member").exists():
                return f"k3s 1.{minor + 1} needs etcd {etcd} first. Upgrade to {release} or a later 1.{minor} release"
        return super().minor_upgrade_problem(installed)

    def find(self, name: str) -> str | None:
        return find_program(self.disk.root)

    async def version_of(self, name: str, path: str) -> str:
        return parse_version(await program_version(path))
