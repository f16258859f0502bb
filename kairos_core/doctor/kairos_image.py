"""Checks for images of the Kairos project (kairos.io), where /etc is in memory and a second agent may act.

Such an image lays a file system in memory over /etc: files there are lost at the next boot, but for directories like
/etc/systemd and /etc/rancher. Files in /oem last. Where the image has a provider, its agent reads the same
`p2p` block at each boot, and starts EdgeVPN and Kubernetes for it. The image writes and enables the unit of that agent
anew each time, so only a drop-in keeps it from running.

Source: kairos-io/kairos, kairos-init/pkg/bundled/cloudconfigs (00_rootfs.yaml, 02_agent.yaml), immucore/pkg/op/fs.go,
agent/pkg/constants/constants.go, agent/internal/bus/bus.go; kairos-io/provider-kairos, internal/provider/bootstrap.go
and internal/services/edgevpn.go.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path

from kairos_core.model import Finding, Severity

_SIGNS = ("etc/kairos-release", "system/oem")
"""Files that only these images have; the first since v3.3."""

_IN_MEMORY = "run/overlay/etc/.overlay/upper"
"""The directory with all files written to /etc since the boot."""

_PROVIDERS = ("system/providers", "usr/local/system/providers")
_READ_BY_PROVIDER = ("oem", "etc/kairos", "usr/local/cloud-config")

_DROP_INS = "etc/systemd/system/kairos-agent.service.d"
_CONDITION = "ConditionPathExists=!/etc/systemd/system/kairos.service"
"""Lets the agent of the image run again once ours is uninstalled."""


def lasting_directory(root: Path = Path("/")) -> str:
    """Return the directory in which the configuration of a machine outlasts a boot."""
    return "/oem" if any((root / sign).exists() for sign in _SIGNS) else "/etc/kairos"


def examine_image(files: Iterable[Path], root: Path = Path("/")) -> Iterator[Finding]:
    """Yield findings on configuration files that an image of Kairos loses or reads too; none on other machines."""
    files = list(files)
    lost = [str(file) for file in files if os.path.isfile(root / _IN_MEMORY / _below(file, root / "etc"))]
    if lost:
        message = f"{', '.join(lost)}: in memory, and gone at the next boot, as all that is written to /etc/kairos here"
        yield Finding("image", Severity.WRONG, message, f"mv {shlex.join(lost)} {root / 'oem'}/")
    provider = next((file for place in _PROVIDERS for file in sorted((root / place).glob("agent-provider-*"))), None)
    is_read = any(file.is_relative_to(root / place) for file in files for place in _READ_BY_PROVIDER)
    if provider is not None and is_read and not _is_held_back(root):
        message = f"this image's own provider, {provider}, acts on the same p2p block: by another VPN and Kubernetes"
        yield Finding("provider", Severity.WRONG, message, _remedy(root))


def _below(file: Path, directory: Path) -> Path:
    """Return a path as it is below a directory; one that leads nowhere for a file that is elsewhere."""
    return file.relative_to(directory) if file.is_relative_to(directory) else Path("(elsewhere)")


def _is_held_back(root: Path) -> bool:
    try:
        return any(_CONDITION in file.read_text(errors="replace") for file in (root / _DROP_INS).glob("*.conf"))
    except OSError:  # only root may read it, and only root can mend it
        return False


def _remedy(root: Path) -> str:
    """Return the remedy that keeps the provider from acting; without systemd only another image does."""
    if not any((root / place / "systemd/systemd").exists() for place in ("usr/lib", "lib")):
        return "boot an image of the variant core: it has no provider"
    directory = shlex.quote(str(root / _DROP_INS))
    written = f"mkdir -p {directory} && printf '[Unit]\\n{_CONDITION}\\n' >{directory}/kairos.conf"
    # One of the two that the provider starts is missing, and systemctl would then leave the other one alone.
    ended = "for unit in kairos-agent edgevpn edgevpn@kairos; do systemctl disable --now $unit; done"
    return f"{written}; systemctl daemon-reload; {ended}" if root == Path("/") else written
