"""The files that other software keeps beside those of Kairos. No step may change them."""

from __future__ import annotations

from kairos_testing.lab import Machine

_NAS = "/var/lib/nas"
_VOLUME = "/var/lib/kubelet/pods/0a1b/volumes/kubernetes.io~nfs/family photos"  # the mount table escapes the space
_LINK = "/var/lib/rancher/k3s/agent/link-to-nas"

FILES = (
    "/var/lib/kairos/extensions/wifi.sysext.raw",  # the Kairos OS shares both of our directories
    "/etc/kairos/branding/banner",
    "/var/lib/rancher/rke2/agent/images/rke2-images.tar",  # with the data of a started RKE2, no engine would start
    "/etc/rancher/rke2/config.yaml",
    "/var/lib/rancher/k3s/storage/notes.txt",
    "/var/lib/cni/networks/podman/last_reserved_ip.0",
    f"{_NAS}/2019/holiday.jpg",
)
"""Each file contains its own path."""


def place_files(machine: Machine) -> None:
    """Write the files, and link to their directory from one that Kairos deletes."""
    for name in (*FILES, _LINK):
        machine.path(name).parent.mkdir(parents=True, exist_ok=True)
    for name in FILES:
        machine.path(name).write_text(name)
    machine.path(_LINK).symlink_to("../../../nas")


async def mount_busy_volume(machine: Machine) -> None:
    """Mount a NAS as the kubelet does, and keep a process in it, so that `umount` fails. Raises LabError."""
    # Kairos deletes the kubelet's directories only where k3s has unpacked itself, which the fake does not do.
    await machine.run("mkdir", "-p", _VOLUME, "/var/lib/rancher/k3s/data")
    await machine.run("mount", "--bind", _NAS, _VOLUME)
    await machine.start("env", "--chdir", _VOLUME, "sleep", "infinity", log="busy-volume")


def changed_files(machine: Machine) -> set[str]:
    """Return the files that are gone, or have another content. Raises LabError or OSError if the machine is off."""
    changed = {name for name in FILES if not _is_intact(machine, name)}
    machine.path("/etc").stat()  # if it has just shut down, all files seem to be gone
    return changed


def _is_intact(machine: Machine, name: str) -> bool:
    file = machine.path(name)
    return file.is_file() and file.read_bytes() == name.encode()
