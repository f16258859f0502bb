"""A real k3s for the machines of a lab, from a directory that `kairos k3s download` has written."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar

from kairos_sdk.datastore.compatibility import version_numbers
from kairos_testing.kubernetes.distribution import Distribution, fetch_kubernetes
from kairos_testing.kubernetes.images import BASE_IMAGES, busybox_files, image_archive
from kairos_testing.kubernetes.system_packages import fetch_busybox
from kairos_testing.lab import LabError, Machine

VARIABLE = "KAIROS_TEST_K3S"

ADDONS = ("local-storage", "metrics-server", "servicelb", "traefik")
"""The add-ons of k3s that upstream Kubernetes lacks."""

_PROGRAMS = ("k3s", "k3s-arm64", "k3s-armhf")
_REFUSES_CGROUP_V1 = (1, 35)


@dataclass(frozen=True, slots=True, kw_only=True)
class K3sRelease:
    """A release of k3s, which a test uses like a `Distribution`. Of the `ADDONS`, only those in `addons` run."""

    engine: ClassVar[str] = "k3s"
    admin_kubeconfig: ClassVar[str] = "/etc/rancher/k3s/k3s.yaml"

    program: Path
    version: str
    images: bytes = field(repr=False)
    addons: Collection[str] = ()

    @classmethod
    def read(cls, directory: Path, addons: Collection[str] = ()) -> K3sRelease:
        """Return the release in a directory. Blocks. Raises LabError."""
        directory = directory.resolve()
        program = next((directory / name for name in _PROGRAMS if (directory / name).is_file()), None)
        if program is None or not any(directory.glob("k3s-airgap-images-*")):
            raise LabError(f"{directory} lacks k3s or its images. Run: kairos k3s download VERSION {directory}")
        version = _version_of(program)
        images = image_archive(busybox_files(fetch_busybox()), BASE_IMAGES)
        return cls(program=program, version=version, images=images, addons=addons)

    async def install(self, machine: Machine) -> None:
        """Install kubectl, ctr and the test kit's images. The agent installs k3s and its images. Raises LabError."""
        if not machine.path(str(self.program)).exists():
            raise LabError(f"{machine.name} cannot see {self.program.parent}. Move it into your home directory")
        await asyncio.to_thread(self.install_kubectl, machine)
        ctr = machine.path("/usr/local/bin/ctr")
        ctr.unlink(missing_ok=True)
        ctr.symlink_to("kubectl")
        directory = machine.path("/var/lib/rancher/k3s/agent/images")
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "kairos-testing.tar").write_bytes(self.images)

    def install_kubectl(self, machine: Machine) -> None:
        """Install only kubectl, which is k3s under that name. Raises LabError."""
        if not machine.has_cgroups:  # its /usr/local/bin is the host's
            raise LabError(f"cannot install kubectl on {machine.name}. Create the lab with containers=True")
        _copy_executable(self.program, machine.path("/usr/local/bin/kubectl"))

    def sections(self, *, elects: bool = True) -> dict[str, Any]:
        """Return the engine's sections of kairos.yaml, as `Distribution.sections` does."""
        # The disk is the host's and may be almost full. Nothing could pull a deleted image again.
        kubelet = ["image-gc-high-threshold=100", "eviction-hard=nodefs.available<100Mi"]
        if (version_numbers(self.version) or ()) >= _REFUSES_CGROUP_V1:
            kubelet.append("fail-cgroupv1=false")
        common = [f"--kubelet-arg={each}" for each in kubelet]
        server = [f"--disable={name}" for name in ADDONS if name not in self.addons]
        if not elects:
            server += [f"--kube-{name}-arg=leader-elect=false" for name in ("controller-manager", "scheduler")]
        return {
            "k3s": {"install": {"source": str(self.program.parent)}, "args": [*common, *server]},
            "k3s-agent": {"args": common},
        }


def selected_distribution() -> Distribution | K3sRelease:
    """Return the k3s in the directory $KAIROS_TEST_K3S, or else upstream Kubernetes. Blocks. Raises LabError."""
    directory = os.environ.get(VARIABLE)
    return K3sRelease.read(Path(directory)) if directory else fetch_kubernetes()


def _version_of(program: Path) -> str:
    with TemporaryDirectory() as directory:
        copy = Path(directory, "k3s")
        try:
            _copy_executable(program, copy)
            return subprocess.check_output([copy, "--version"], text=True).split()[2]
        except (OSError, subprocess.CalledProcessError, IndexError) as error:
            raise LabError(f"{program} prints no version: {error}. Download k3s for this machine's CPU") from None


def _copy_executable(program: Path, target: Path) -> None:
    """A link would not do, because a downloaded file is not executable."""
    target.unlink(missing_ok=True)
    shutil.copyfile(program, target)
    target.chmod(0o755)
