"""A real k3s for the machines of a lab, from a directory that `kairos k3s download` has written."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar

from kairos_core.version import version_numbers
from kairos_testing.kubernetes.cache import cache_directory
from kairos_testing.kubernetes.images import BASE_IMAGES, PAUSE, base_files, image_archive, image_names
from kairos_testing.lab import LabError, Machine

ADDONS = {
    "gateway-api-crd": ("klipper-helm",),
    "local-storage": ("local-path-provisioner", "busybox"),
    "metrics-server": ("metrics-server",),
    "servicelb": ("klipper-lb",),
    "traefik": ("traefik", "klipper-helm"),
}
"""The add-ons of k3s that upstream Kubernetes lacks, with their images. Source: k3s, scripts/airgap/image-list.txt."""

_PROGRAMS = ("k3s", "k3s-arm64", "k3s-armhf")
_REFUSES_CGROUP_V1 = (1, 35)


@dataclass(frozen=True, slots=True, kw_only=True)
class K3sRelease:
    """A release of k3s, which a test uses like a `Distribution`. Of the `ADDONS`, only those in `addons` run."""

    engine: ClassVar[str] = "k3s"
    admin_kubeconfig: ClassVar[str] = "/etc/rancher/k3s/k3s.yaml"

    program: Path
    version: str
    images: bytes = field(repr=False)  # those of the test kit
    own_images: Collection[str] = ()  # the names in the release's air-gap archive
    addons: Collection[str] = ()

    @classmethod
    def read(cls, directory: Path, addons: Collection[str] = ()) -> K3sRelease:
        """Return the release in a directory. Blocks. Raises LabError."""
        directory = directory.resolve()
        program = next((directory / name for name in _PROGRAMS if (directory / name).is_file()), None)
        archive = next(directory.glob("k3s-airgap-images-*"), None)
        if program is None or archive is None:
            raise LabError(f"{directory} lacks k3s or its images. Run: kairos k3s download VERSION {directory}")
        return replace(cls.without_images(program), own_images=image_names(archive), addons=addons)

    @classmethod
    def without_images(cls, program: Path) -> K3sRelease:
        """Return a k3s that has only the test kit's images, and so no cluster DNS. Blocks. Raises LabError."""
        images = image_archive(base_files(), BASE_IMAGES)
        return cls(program=program, version=_version_of(program), images=images)

    @property
    def directory(self) -> Path:
        """The directory for `kairos upgrade kubernetes --from`."""
        return self.program.parent

    @property
    def kubectl_program(self) -> Path:
        """A file that is kubectl, if a copy has that name."""
        return self.program

    @property
    def available_addons(self) -> list[str]:
        """The `ADDONS` whose images this release has."""
        return [name for name, images in ADDONS.items() if all(map(self._has_image, images))]

    def _has_image(self, name: str) -> bool:
        return any(f"{name}:" in each for each in self.own_images)

    async def install(self, machine: Machine) -> None:
        """Install kubectl, ctr and the test kit's images. The agent installs k3s and its images. Raises LabError."""
        if not machine.path(str(self.program)).exists():
            raise LabError(f"{machine.name} cannot see {self.directory}. Move it into your home directory")
        await asyncio.to_thread(self.install_kubectl, machine)
        ctr = machine.path("/usr/local/bin/ctr")
        ctr.unlink(missing_ok=True)
        ctr.symlink_to("kubectl")
        await self.add_images(machine, "kairos-testing", self.images)

    async def add_images(self, machine: Machine, name: str, archive: bytes) -> None:
        """Give a machine an archive of images, before its agent starts.

        k3s imports the archives in the order of their names, and starts the kubelet without waiting for the last one.
        That must be k3s' own large archive, as on a user's machine.
        """
        directory = machine.path("/var/lib/rancher/k3s/agent/images")
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"0-{name}.tar").write_bytes(archive)

    def install_kubectl(self, machine: Machine) -> None:
        """Install only kubectl, which is k3s under that name. Raises LabError."""
        if not machine.has_cgroups:  # its /usr/local/bin is the host's
            raise LabError(f"cannot install kubectl on {machine.name}. Create the lab with containers=True")
        _copy_executable(self.program, machine.path("/usr/local/bin/kubectl"))

    def sections(self, *, elects: bool = True, installs: bool = True) -> dict[str, Any]:
        """Return the engine's sections of kairos.yaml, as `Distribution.sections` does.

        With `installs=False`, something else must bring k3s to the machines.
        """
        # The disk is the host's and may be almost full. Nothing could pull a deleted image again.
        kubelet = ["image-gc-high-threshold=100", "eviction-hard=nodefs.available<100Mi"]
        if version_numbers(self.version) >= _REFUSES_CGROUP_V1:
            kubelet.append("fail-cgroupv1=false")
        common = [f"--kubelet-arg={each}" for each in kubelet]
        server = [f"--disable={name}" for name in ADDONS if name not in self.addons]
        if not self._has_image("pause"):
            common.append(f"--pause-image={PAUSE}")
        if not self._has_image("coredns"):
            server.append("--disable=coredns")
        if not elects:
            server += [f"--kube-{name}-arg=leader-elect=false" for name in ("controller-manager", "scheduler")]
        install = {"install": {"source": str(self.directory)}} if installs else {}
        return {"k3s": {**install, "args": [*common, *server]}, "k3s-agent": {"args": common}}


def download_k3s() -> list[Path]:
    """Download the stable release and the minor version before it, and return their directories in that order.

    $KAIROS_K3S_URL and $KAIROS_K3S_CHANNEL_URL select a mirror. Blocks. Raises LabError.
    """
    stable = _kairos_k3s("resolve", "stable")["version"]
    major, minor = stable.split(".")[:2]
    previous = _kairos_k3s("resolve", f"{major}.{int(minor) - 1}")["version"]
    directories = [cache_directory() / "k3s-releases" / version for version in (stable, previous)]
    for directory in directories:
        _kairos_k3s("download", directory.name, str(directory))
    return directories


def _kairos_k3s(*words: str) -> Any:
    command = [str(Path(sys.executable).with_name("kairos")), "k3s", *words, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise LabError(done.stderr.strip().removeprefix("Error: "))
    return json.loads(done.stdout)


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
