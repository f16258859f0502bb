"""Builds and caches the base disk and the Debian kernel of all virtual machines.

The kernel is the one of Debian's cloud image: NVMe and ext4 are built into it, so it needs no initrd, and the other
drivers come as modules. Packages come from the archive in this machine's apt configuration. The lab adds the tree
`root/` beside this file.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kairos_testing.kubernetes.conda import install_packages
from kairos_testing.lab import LabError
from kairos_testing.vm.command import must
from kairos_testing.vm.disk import make_disk

PLACE = "opt/kairos"
"""The mount point of the disk with Kairos: `root/etc/fstab` mounts it, and a .pth file adds it to the path of
Python."""

PYTHON_VERSION = "3.15"
PYTHON_PREFIX = "opt/python"
"""The place of conda-forge's Python. Debian's is too old for Kairos."""

KERNEL = "linux-image-cloud-amd64"
PACKAGES = (
    *("systemd-sysv", "dbus", "udev", "kmod", "qemu-guest-agent"),
    *("curl", "ca-certificates", "procps", "iproute2", "iputils-ping", "nftables"),
    "wireguard-tools",  # its kernel module comes with the kernel
    *("iptables", "ipset", "conntrack"),  # a k3s that was built from its source may need their libraries
)
MEGABYTES = 8192
"""The size of the disk, with room for a real k3s and its images. The host stores only what is used."""

ADDED = Path(__file__).with_name("root")

MASKED = (
    *("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer", "fstrim.timer"),
    *("getty.target", "systemd-timesyncd.service", "systemd-pstore.service", "e2scrub_reap.service"),
    *("systemd-binfmt.service", "systemd-hwdb-update.service", "systemd-network-generator.service"),
    *("systemd-networkd.service", "systemd-networkd.socket", "nftables.service"),  # lab-link is all there is to set up
    *("modprobe@drm.service", "modprobe@configfs.service", "modprobe@dm_mod.service", "modprobe@fuse.service"),
    *("modprobe@loop.service", "modprobe@efi_pstore.service", "sys-kernel-debug.mount", "sys-kernel-tracing.mount"),
    *("dev-hugepages.mount", "dev-mqueue.mount", "sys-fs-fuse-connections.mount", "sys-kernel-config.mount"),
)
"""Units that no test needs; together they double the time of a boot without KVM. Above all, none may set the clock."""


@dataclass(frozen=True, slots=True)
class System:
    """The boot files: the kernel, the disk, and the directory from which the disk was built."""

    directory: Path

    @property
    def kernel(self) -> Path:
        return self.directory / "vmlinuz"

    @property
    def disk(self) -> Path:
        return self.directory / "disk.img"

    @property
    def tree(self) -> Path:
        return self.directory / "tree"


def find_system() -> System:
    """Return the cached system, building it first if necessary (a minute or two). Raises LabError."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "kairos-lab"
    home.mkdir(parents=True, exist_ok=True)
    directory = home / f"system-{_recipe()}"
    with _locked(home / "lock"):
        if not directory.exists():
            for old in home.glob("system-*"):
                shutil.rmtree(old)
            unfinished = home / f"system-{_recipe()}.new"
            unfinished.mkdir()
            _make(System(unfinished))
            unfinished.rename(directory)
    return System(directory)


def _recipe() -> str:
    """Return a hash of the base disk's build inputs, so that the disk is rebuilt when they change."""
    digest = hashlib.sha256(Path(__file__).read_bytes())
    for path in sorted(ADDED.rglob("*")):
        digest.update(str(path.relative_to(ADDED)).encode() + (path.read_bytes() if path.is_file() else b""))
    return digest.hexdigest()[:12]


def _make(system: System) -> None:
    codename, archive = _archive()
    packages = ",".join(PACKAGES)
    debian = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}  # it also runs programs inside the new system
    must("debootstrap", "--variant=minbase", f"--include={packages}", codename, system.tree, archive, env=debian)
    _add_kernel(system)
    _add_python(system.tree)
    _add_settings(system.tree)
    make_disk(system.tree, system.disk, MEGABYTES)


def _archive() -> tuple[str, str]:
    """Return the Debian release and the package archive that the host's apt is configured to use."""
    fields = "$(ORIGIN) $(COMPONENT) $(CODENAME) $(REPO_URI)"
    for line in must("apt-get", "indextargets", "--format", fields).splitlines():
        origin, component, codename, archive = line.split(maxsplit=3)
        if (origin, component) == ("Debian", "main") and "-" not in codename:
            return codename, archive
    raise LabError(
        "apt has no Debian archive to build virtual machines from. Run apt-get update; on "
        "another distribution, use a machine or a container with Debian"
    )


def _add_kernel(system: System) -> None:
    """Unpack Debian's kernel package. Installing it would also build an initrd, which is not needed."""
    wanted = must("apt-cache", "depends", KERNEL)
    package = next(line.split()[-1] for line in wanted.splitlines() if "Depends: linux-image-" in line)
    unpacked = system.directory / "kernel"
    unpacked.mkdir()
    must("apt-get", "download", "-q", package, cwd=unpacked)
    [archive] = unpacked.glob("*.deb")
    must("dpkg-deb", "-x", archive, unpacked)
    [kernel] = unpacked.glob("boot/vmlinuz-*")
    version = kernel.name.removeprefix("vmlinuz-")
    shutil.move(kernel, system.kernel)
    modules = system.tree / "lib/modules"
    modules.mkdir(parents=True, exist_ok=True)
    shutil.move(unpacked / "lib/modules" / version, modules / version)
    must("depmod", "-b", system.tree, version)
    shutil.rmtree(unpacked)


def _add_python(tree: Path) -> None:
    prefix = tree / PYTHON_PREFIX
    install_packages([f"python {PYTHON_VERSION}.*"], prefix, lambda *_: None)
    (prefix / f"lib/python{PYTHON_VERSION}/site-packages/kairos.pth").write_text(f"/{PLACE}\n")
    (tree / "usr/bin/python3").symlink_to(f"/{PYTHON_PREFIX}/bin/python3")


def _add_settings(tree: Path) -> None:
    must("cp", "--recursive", "--preserve=mode", f"{ADDED}/.", tree)
    for program in (*tree.glob("usr/local/bin/*"), *tree.glob("usr/local/sbin/*")):
        program.chmod(0o755)  # an installation from a wheel may have lost it
    (tree / "etc/hostname").unlink(missing_ok=True)  # the kernel command line sets it
    (tree / "etc/machine-id").write_text("")  # the kernel command line sets this too
    (tree / PLACE).mkdir(parents=True)
    units = tree / "etc/systemd/system"
    links = {units / unit: "/dev/null" for unit in MASKED}
    links[units / "multi-user.target.wants/lab-link.service"] = "/etc/systemd/system/lab-link.service"
    links[units / "default.target"] = "/lib/systemd/system/multi-user.target"
    for link, target in links.items():
        link.parent.mkdir(exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)
    for waste in ("var/cache/apt/archives", "var/lib/apt/lists", "usr/share/doc", "usr/share/locale", "usr/share/man"):
        shutil.rmtree(tree / waste, ignore_errors=True)


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Let only one process at a time build the system, and delete the files of an interrupted build."""
    with path.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        for unfinished in path.parent.glob("system-*.new"):
            shutil.rmtree(unfinished)
        yield
