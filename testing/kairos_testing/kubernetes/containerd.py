"""Configures and starts containerd on a machine of the lab."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kairos_testing.kubernetes.images import PAUSE
from kairos_testing.lab import LabError, Machine
from kairos_testing.lab.machine import Kind

SOCKET = "/run/containerd/containerd.sock"
START_TIMEOUT = 60.0

_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SPEC = "/etc/containerd/base-spec.json"
_CONFIG = f"""version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  # The lab may itself run in a container that lacks CAP_SYS_RESOURCE or the hugetlb controller.
  restrict_oom_score_adj = true
  disable_hugetlb_controller = true
  # AppArmor profiles would be loaded into the host's kernel, and stay there.
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  base_runtime_spec = "{_SPEC}"
"""

_UNIT = f"""[Unit]
Description=containerd
[Service]
Type=notify
Environment=PATH={_PATH}
ExecStart=/usr/local/bin/containerd
Delegate=yes
KillMode=process
Restart=always
[Install]
WantedBy=multi-user.target
"""

_CAPABILITIES = (
    "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP NET_BIND_SERVICE SYS_CHROOT KILL "
    "AUDIT_WRITE"
)


def configure_containerd(machine: Machine, programs: Path, mounts: Mapping[str, Path] | None = None) -> None:
    """Write containerd's configuration, which mounts the directory `programs` at /usr/local/bin in every container.

    This keeps 400 MB of programs out of the images: no machine unpacks them, and all share one copy in memory. If there
    are `mounts` (directories by destination), containers get those instead.
    """
    machine.path("/etc/containerd").mkdir(exist_ok=True)
    machine.path("/etc/containerd/config.toml").write_text(_CONFIG)
    machine.path(_SPEC).write_text(json.dumps(_base_spec(mounts or {"/usr/local/bin": programs})))


async def enable_containerd(machine: Machine) -> None:
    """Start containerd now and at each boot. Raises LabError."""
    if machine.kind is Kind.SYSTEMD:
        machine.path("/etc/systemd/system/containerd.service").write_text(_UNIT)
        await machine.run("systemctl", "enable", "--now", "containerd", timeout=START_TIMEOUT)
    elif _start not in machine.on_boot:
        machine.on_boot.append(_start)
        await _start(machine)


async def _start(machine: Machine) -> None:
    process = await machine.start("/usr/local/bin/containerd", env={"PATH": _PATH})
    deadline = time.monotonic() + START_TIMEOUT
    while not machine.path(SOCKET).exists():
        if not process.is_running or time.monotonic() > deadline:
            raise LabError(f"{machine.name}: containerd did not start: {process.last_lines(1)}")
        await asyncio.sleep(0.05)


def _base_spec(programs: Mapping[str, Path]) -> dict[str, Any]:
    """Return the usual defaults of a Linux container plus our mounts. Source: OCI runtime-spec, config-linux.md."""
    mounts = (
        ("/proc", "proc", "proc", "nosuid,noexec,nodev"),
        ("/dev", "tmpfs", "tmpfs", "nosuid,mode=755,size=65536k"),
        ("/dev/pts", "devpts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
        ("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
        ("/sys", "sysfs", "sysfs", "nosuid,noexec,nodev,ro"),
        *((destination, "bind", str(source), "rbind,ro") for destination, source in programs.items()),
    )
    capabilities = [f"CAP_{name}" for name in _CAPABILITIES.split()]
    return {
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs"},
        "process": {"cwd": "/", "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), capabilities)},
        "mounts": [
            {"destination": destination, "type": kind, "source": source, "options": options.split(",")}
            for destination, kind, source, options in mounts
        ],
        "linux": {
            "resources": {"devices": [{"allow": False, "access": "rwm"}]},
            "namespaces": [{"type": kind} for kind in ("pid", "ipc", "uts", "mount", "network")],
        },
    }
