"""Upstream Kubernetes as a Linux distribution would provide it: programs, a container runtime and images."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar

from kairos_testing.kubernetes.cache import Progress, cached
from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.kubernetes.containerd import configure_containerd, enable_containerd
from kairos_testing.kubernetes.images import BASE_IMAGES, REPOSITORY, base_files, image_archive
from kairos_testing.kubernetes.system_packages import CONTAINERD, fetch_containerd
from kairos_testing.lab import LabError, Machine
from kairos_testing.lab.namespaces import check_requirements

VERSION = "1.34.3"
ETCD = "3.4.16"
COREDNS = "1.8.4"
PACKAGES = (
    *(f"kubernetes-{part}=={VERSION}" for part in ("server", "node", "client")),
    *(f"etcd=={ETCD}", f"coredns=={COREDNS}", "runc==1.4.1", "cni-plugins==1.3.0"),
)
"""The cache entry is named after VERSION: rename it when anything else here changes."""

OLDER = "1.33.4"
"""The version from which tests upgrade."""

PATCHES = "/etc/kubeadm-patches"

_UNUSED = ("kube-aggregator", "kubectl-convert")
_COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy")
_SHORT_REQUESTS = {"name": "request-timeout", "value": "10s"}
"""Before the kubelet starts a new etcd, it waits for a request that hangs until the API server gives up."""

_UPGRADE_CHECKS = ("CoreDNSUnsupportedPlugins", "CoreDNSMigration", "CreateJob")
"""The checks of `kubeadm upgrade` that this old CoreDNS, or a busy host, can fail."""

# This CoreDNS exits at the `disable` lines in the cache block of kubeadm's Corefile. It gets a copy without them, so it
# sees a changed ConfigMap only after a restart. Its root file system is read-only; /dev/shm is not.
_COREDNS = b"""#!/bin/sh
sed '/^ *disable /d' "$2" >/dev/shm/Corefile && exec coredns -conf /dev/shm/Corefile
"""

# This etcd has neither /livez nor /readyz, which kubeadm's probes request.
_PROBES = {"livenessProbe": "/metrics", "readinessProbe": "/health", "startupProbe": "/health"}
_ETCD_PATCH = {
    "spec": {"containers": [{"name": "etcd", **{name: {"httpGet": {"path": path}} for name, path in _PROBES.items()}}]}
}


@dataclass(frozen=True, slots=True)
class Distribution:
    """An upstream Kubernetes that was downloaded into the cache. Created by `fetch_kubernetes`."""

    engine: ClassVar[str] = "kubeadm"
    admin_kubeconfig: ClassVar[str] = "/etc/kubernetes/admin.conf"

    prefix: Path
    containerd: Path
    images: bytes = field(repr=False)
    version: str = f"v{VERSION}"
    older: Path | None = None  # the programs of OLDER, if machines start with those
    mounts: Mapping[str, Path] = field(default_factory=dict)  # more files for every container

    async def install(self, machine: Machine) -> None:
        """Install kubeadm, the kubelet, kubectl, the CNI plugins and the images, and start containerd.

        containerd starts again at each `power_on`. Raises LabError.
        """
        if not machine.has_cgroups:
            raise LabError(f"{machine.name} cannot run containers. Create the lab with containers=True")
        programs = [(self.older or self.prefix / "bin") / name for name in ("kubeadm", "kubelet")]
        programs.append(self.prefix / "bin/runc")
        for program in (*programs, *(self.containerd / name for name in CONTAINERD)):
            _link(machine, f"/usr/local/bin/{program.name}", program)
        self.install_kubectl(machine)
        _link(machine, "/opt/cni/bin", self.prefix / "lib/cni")
        machine.path(PATCHES).mkdir(exist_ok=True)
        machine.path(f"{PATCHES}/etcd+strategic.json").write_text(json.dumps(_ETCD_PATCH))
        if self.older:  # an API server that is replaced would wait for its watches for 30 s
            patch = {"spec": {"terminationGracePeriodSeconds": 2}}
            machine.path(f"{PATCHES}/kube-apiserver+strategic.json").write_text(json.dumps(patch))
        mounts = {"/usr/local/bin": self.prefix / "bin"}
        if self.older:
            mounts = {f"/programs/{OLDER}": self.older, f"/programs/{VERSION}": self.prefix / "bin"}
        configure_containerd(machine, self.prefix / "bin", {**mounts, **self.mounts})
        await enable_containerd(machine)
        await self.add_images(machine, "kairos-testing", self.images)
        if self.older:
            await self.add_images(machine, "older", _images(OLDER))

    async def add_images(self, machine: Machine, name: str, archive: bytes) -> None:
        """Give a machine an archive of images, after `install`. Raises LabError."""
        path = f"/run/tmp/{name}.tar"
        machine.path(path).write_bytes(archive)
        await machine.run("/usr/local/bin/ctr", "--namespace=k8s.io", "images", "import", path, timeout=120)
        machine.path(path).unlink()

    @property
    def directory(self) -> Path:
        """The directory for `kairos upgrade kubernetes --from`."""
        return self.older or self.prefix / "bin"

    @property
    def kubectl_program(self) -> Path:
        """A file that is kubectl, if a copy has that name."""
        return self.kubectl

    @property
    def kubectl(self) -> Path:
        """The path of kubectl, on the host and on every machine."""
        return self.prefix / "bin/kubectl"

    def install_kubectl(self, machine: Machine) -> None:
        """Install only kubectl, for a machine that is not a node."""
        if not machine.has_cgroups:  # its /usr/local/bin is the host's
            raise LabError(
                f"the lab machine {machine.name} has no /usr/local/bin of its own. Create the lab with containers=True"
            )
        _link(machine, "/usr/local/bin/kubectl", self.kubectl)

    def sections(self, *, elects: bool = True) -> dict[str, Any]:
        """Return the engine's sections of kairos.yaml.

        `elects=False` turns Kubernetes' leader election off. With it, the leaders exit if a busy host stalls the API.
        """
        settings = self.settings()
        if not elects:
            for component in ("controllerManager", "scheduler"):
                settings["cluster"][component] = {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
        return {"kubeadm": settings}

    def settings(self) -> dict[str, Any]:
        """Return the `kubeadm` section of kairos.yaml for machines that have this distribution."""
        # A power cut in the lab loses no page cache, and fsync on the host's busy disk stalls etcd.
        no_fsync = {"name": "unsafe-no-fsync", "value": "true"}
        # NumCPU and Mem are minimums for production.
        return {
            "pull_policy": "Never",
            "patches": PATCHES,
            "ignore_preflight_errors": ["NumCPU", "Mem", *(_UPGRADE_CHECKS if self.older else ())],
            "cluster": {
                "imageRepository": REPOSITORY,
                "encryptionAlgorithm": "ECDSA-P256",  # RSA keys take seconds to generate
                "etcd": {"local": {"dataDir": "/var/lib/etcd", "imageTag": f"{ETCD}-0", "extraArgs": [no_fsync]}},
                **({"apiServer": {"extraArgs": [_SHORT_REQUESTS]}} if self.older else {}),
                "dns": {"imageTag": f"v{COREDNS}"},
            },
            "kubelet": {
                "cgroupDriver": "cgroupfs",
                "failSwapOn": False,
                **(
                    {"syncFrequency": "5s"} if self.older else {}
                ),  # kubeadm waits for the kubelet to report static pods
                # The disk is the host's and may be almost full. Nothing could pull a deleted image again.
                "imageGCHighThresholdPercent": 100,
                "evictionHard": {"nodefs.available": "100Mi", "imagefs.available": "100Mi"},
            },
            # The size of the conntrack table is a setting of the host.
            "proxy": {"mode": "nftables", "conntrack": {"maxPerCore": 0}},
        }


def fetch_kubernetes(progress: Progress | None = None) -> Distribution:
    """Return upstream Kubernetes, after downloading it into the cache if it is not there. Raises LabError.

    Blocks during the download (about 240 MB), or while another process downloads it.
    """

    def fill(directory: Path) -> None:
        if progress:
            progress(0, 0)
        install_packages(PACKAGES, directory / "conda", progress or (lambda done, total: None))
        for name in _UNUSED:
            (directory / "conda/bin" / name).unlink(missing_ok=True)

    check_requirements(tunnel=False)  # kube-proxy's image gets the host's nft
    prefix = cached(f"kubernetes-{VERSION}", fill) / "conda"
    return Distribution(prefix, fetch_containerd(), _images())


def fetch_older_kubernetes() -> Distribution:
    """Download two Kubernetes versions for upgrade tests. Machines start with the older one. Raises LabError."""

    def fill(directory: Path) -> None:
        specs = [f"kubernetes-{part}=={OLDER}" for part in ("server", "node", "client")]
        install_packages(specs, directory / "conda", lambda done, total: None)
        for name in _UNUSED:
            (directory / "conda/bin" / name).unlink(missing_ok=True)

    older = cached(f"kubernetes-programs-{OLDER}", fill) / "conda/bin"
    return replace(fetch_kubernetes(), images=_images(VERSION), version=f"v{OLDER}", older=older)


def _images(version: str = "") -> bytes:
    """Build the container images. They omit the large programs, which `configure_containerd` mounts instead.

    With a version, the images link to the programs of that version.
    """
    files = base_files() | {"/start-coredns": _COREDNS}
    if version:
        files["/usr/local/bin"] = f"/programs/{version}"
    if version == OLDER:
        return image_archive(files, {f"{REPOSITORY}/{name}:v{OLDER}": () for name in _COMPONENTS})
    entry_points = {
        **BASE_IMAGES,
        **{f"{REPOSITORY}/{name}:v{VERSION}": () for name in _COMPONENTS},
        f"{REPOSITORY}/etcd:{ETCD}-0": (),
        f"{REPOSITORY}/coredns:v{COREDNS}": ("/start-coredns",),
    }
    return image_archive(files, entry_points)


def _link(machine: Machine, path: str, target: Path) -> None:
    link = machine.path(path)
    link.parent.mkdir(exist_ok=True)
    link.unlink(missing_ok=True)
    link.symlink_to(target)
