"""A real k0s for the machines of a lab, from a directory with the binary and the air-gap bundle of a release.

Source of the file names and URLs: .github/workflows/release.yml and publish-docs.yml of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio
import platform
import re
import shutil
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import quote

from kairos_core import KairosError
from kairos_core.version import release_order
from kairos_sdk.host.checksums import parse_checksums
from kairos_sdk.host.download import Downloader
from kairos_sdk.host.files import replacing
from kairos_testing.kubernetes.cache import Progress, cached
from kairos_testing.kubernetes.distribution import fetch_kubernetes
from kairos_testing.lab import LabError, Machine

RELEASES_URL = "https://github.com/k0sproject/k0s/releases/download"
DOCS_URL = "https://docs.k0sproject.io"
"""The manual names the stable release and lists the others. Unlike GitHub's API, it has no rate limit."""

ADDONS = ("metrics-server",)
"""The add-ons of k0s that upstream Kubernetes lacks."""

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}.get(platform.machine(), platform.machine())

_VERSION = re.compile(r"v\d+\.\d+\.\d+\+k0s\.\d+")
_IMAGES = "/var/lib/k0s/images"
_CHECKSUMS = "sha256sums.txt"
_LARGEST_FILE = 4 << 30
_LARGEST_LIST = 1 << 20
_ADVICE = "Without internet access, name a directory with the binary and the air-gap bundle of k0s."


@dataclass(frozen=True, slots=True, kw_only=True)
class K0sRelease:
    """A release of k0s, which a test uses like a `Distribution`. Of the `ADDONS`, only those in `addons` run."""

    engine: ClassVar[str] = "k0s"
    admin_kubeconfig: ClassVar[str] = "/var/lib/k0s/pki/admin.conf"

    program: Path
    bundle: Path
    kubectl_program: Path  # upstream's, because the one in k0s does not read ~/.kube/config
    version: str
    images: bytes = field(repr=False)
    addons: Collection[str] = ()

    @classmethod
    def read(cls, directory: Path, addons: Collection[str] = ()) -> K0sRelease:
        """Return the release in a directory. Blocks. Raises LabError."""
        directory = directory.resolve()
        names = [path.name for path in directory.glob("k0s-*")]
        versions = set(_VERSION.findall(" ".join(names)))
        if len(versions) != 1:
            raise LabError(
                f"{directory} has {len(versions)} releases of k0s. It needs the files k0s-VERSION-{ARCHITECTURE} and "
                f"k0s-airgap-bundle-VERSION-{ARCHITECTURE} of one release"
            )
        [version] = versions
        program, bundle = _file_names(version, names, str(directory))
        upstream = fetch_kubernetes()
        return cls(
            program=directory / program,
            bundle=directory / bundle,
            kubectl_program=upstream.kubectl_program,
            version=version,
            images=upstream.images,  # the test kit's Ingress needs their nft and libraries
            addons=addons,
        )

    @property
    def directory(self) -> Path:
        """The directory for `kairos upgrade kubernetes --from`."""
        return self.program.parent

    async def install(self, machine: Machine) -> None:
        """Install k0s, kubectl, ctr and the images. A node's removal deletes the images. Raises LabError."""
        if not machine.path(str(self.bundle)).exists():
            raise LabError(f"{machine.name} cannot see {self.directory}. Move it into your home directory")
        self.install_kubectl(machine)
        program = machine.path("/usr/local/bin/k0s")
        program.unlink(missing_ok=True)
        await asyncio.to_thread(shutil.copyfile, self.program, program)
        program.chmod(0o755)
        _link(machine.path("/usr/local/bin/ctr"), Path("k0s"))
        await self.install_images(machine)

    async def install_images(self, machine: Machine) -> None:
        """Give a machine the air-gap bundle and the test kit's images. A running k0s imports them too."""
        _link(machine.path(f"{_IMAGES}/bundle.tar"), self.bundle)
        await self.add_images(machine, "kairos-testing", self.images)

    async def add_images(self, machine: Machine, name: str, archive: bytes) -> None:
        """Give a machine an archive of images, before its agent starts."""
        machine.path(_IMAGES).mkdir(parents=True, exist_ok=True)
        machine.path(f"{_IMAGES}/{name}.tar").write_bytes(archive)

    def install_kubectl(self, machine: Machine) -> None:
        """Install only kubectl, for a machine that is not a node. Raises LabError."""
        if not machine.has_cgroups:  # its /usr/local/bin is the host's
            raise LabError(f"cannot install kubectl on {machine.name}. Create the lab with containers=True")
        _link(machine.path("/usr/local/bin/kubectl"), self.kubectl_program)

    def sections(self, *, elects: bool = True) -> dict[str, Any]:
        """Return the engine's sections of kairos.yaml, as `Distribution.sections` does."""
        # The disk is the host's and may be almost full. Nothing could pull a deleted image again.
        kubelet = "--image-gc-high-threshold=100 --eviction-hard=nodefs.available<100Mi --fail-cgroupv1=false"
        common = [f"--kubelet-extra-args='{kubelet}'"]
        disabled = [f"--disable-components={name}" for name in ADDONS if name not in self.addons]
        spec: dict[str, Any] = {
            "telemetry": {"enabled": False},
            # A power cut in the lab loses no page cache, and fsync on the host's busy disk stalls etcd.
            "storage": {"etcd": {"extraArgs": {"unsafe-no-fsync": "true"}}},
        }
        if not elects:
            spec |= {name: {"extraArgs": {"leader-elect": "false"}} for name in ("controllerManager", "scheduler")}
        return {"k0s": {"args": [*common, *disabled], "config": {"spec": spec}}, "k0s-worker": {"args": common}}


def download_k0s(
    progress: Progress | None = None, *, releases_url: str = RELEASES_URL, docs_url: str = DOCS_URL
) -> list[Path]:
    """Download the stable release, and the last one of the minor version before it, into the cache.

    Return their directories, newest first. `progress` counts the bytes of each file. Blocks. Raises LabError.
    """
    downloader = Downloader("k0s", largest=_LARGEST_FILE, progress=_Reporter(progress) if progress else None)
    try:
        stable = _listed_versions(downloader, f"{docs_url}/stable.txt")[-1]
        listed = _listed_versions(downloader, f"{docs_url}/versions.json")
        older = [version for version in listed if release_order(version)[:2] < release_order(stable)[:2]]
        if not older:
            raise LabError(f"{docs_url} lists no minor version before {stable}. {_ADVICE}")
        return [_download_release(downloader, releases_url, version) for version in (stable, older[-1])]
    except KairosError as error:
        raise LabError(str(error)) from None


def _listed_versions(downloader: Downloader, url: str) -> list[str]:
    """Return the releases that a file names, oldest first, without pre-releases."""
    found = _VERSION.findall(downloader.read(url, _ADVICE, _LARGEST_LIST).decode(errors="replace"))
    if not found:
        raise LabError(f"{url} names no release of k0s. {_ADVICE}")
    return sorted(found, key=release_order)


def _download_release(downloader: Downloader, releases_url: str, version: str) -> Path:
    url = f"{releases_url}/{quote(version)}"

    def fill(directory: Path) -> None:
        listing = downloader.read(f"{url}/{_CHECKSUMS}", _ADVICE)
        (directory / _CHECKSUMS).write_bytes(listing)
        digests = parse_checksums(listing)
        for name in _file_names(version, digests, url):
            downloader.file(f"{url}/{quote(name)}", directory / name, digests[name], _ADVICE)

    return cached(f"k0s-{version}", fill)


def _file_names(version: str, names: Collection[str], place: str) -> tuple[str, str]:
    """Return the binary and the bundle for this machine's CPU among the files at a place. Raises LabError."""
    program = f"k0s-{version}-{ARCHITECTURE}"
    bundle = f"k0s-airgap-bundle-{version}-linux-{ARCHITECTURE}.tar"  # since 1.36
    if bundle not in names:
        bundle = f"k0s-airgap-bundle-{version}-{ARCHITECTURE}"
    if missing := [name for name in (program, bundle) if name not in names]:
        raise LabError(f"{place} lacks {' and '.join(missing)}. The tests need the binary and the air-gap bundle")
    return program, bundle


def _link(path: Path, target: Path) -> None:
    with replacing(path) as draft:
        draft.symlink_to(target)


class _Reporter:
    """Passes the progress of a `Downloader`, which sets `done` and then `total`, to a function."""

    def __init__(self, report: Progress) -> None:
        self._report = report
        self._total = 0
        self.done = 0

    @property
    def total(self) -> int:
        return self._total

    @total.setter
    def total(self, total: int) -> None:
        self._total = total
        self._report(self.done, total)
