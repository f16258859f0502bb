"""Checks for OS images of upstream Kairos (kairos.io), where /etc is in memory and a second agent may be running.

These images mount an in-memory overlay on /etc, so files there are lost at reboot, except in directories such as
/etc/systemd and /etc/rancher. Files in /oem persist. If the image has a provider, its agent reads the same `p2p` block
at each boot and starts EdgeVPN and Kubernetes. Our own provider hides it. Otherwise only a drop-in can keep that agent
from running, because the image rewrites and enables its unit at every boot.

Source: kairos-io/kairos, kairos-init/pkg/bundled/cloudconfigs (00_rootfs.yaml, 02_agent.yaml), immucore/pkg/op/fs.go,
agent/pkg/constants/constants.go, agent/internal/bus/bus.go; kairos-io/provider-kairos, internal/provider/bootstrap.go
and internal/services/edgevpn.go.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path

from kairos_core.model import Command, Finding, Severity
from kairos_sdk.host.kairos_os import is_kairos_os

_IN_MEMORY = "run/overlay/etc/.overlay/upper"
"""The directory with all files written to /etc since the boot."""

_PROVIDERS = ("system/providers", "usr/local/system/providers")
_OUR_PROVIDER = "usr/local/bin/agent-provider-kairos"
_READ_BY_PROVIDER = ("oem", "etc/kairos", "usr/local/cloud-config")

_DROP_INS = "etc/systemd/system/kairos-agent.service.d"
_CONDITION = "ConditionPathExists=!/etc/systemd/system/kairos.service"
"""The unit condition that disables the image's own agent for as long as our service is installed."""


def lasting_directory(root: Path = Path("/")) -> str:
    """Return a directory where configuration files survive a reboot."""
    return "/oem" if is_kairos_os(root) else "/etc/kairos"


def examine_image(files: Iterable[Path], root: Path = Path("/")) -> Iterator[Finding]:
    """On an upstream Kairos OS image, report configuration files that a reboot erases or that two agents read."""
    files = list(files)
    lost = [str(file) for file in files if os.path.isfile(root / _IN_MEMORY / _below(file, root / "etc"))]
    if lost:
        message = f"{', '.join(lost)}: will be lost at the next boot, because this image keeps /etc/kairos in memory"
        yield Finding(
            "image",
            Severity.WRONG,
            message,
            Command(f"mv {shlex.join(lost)} {root / 'oem'}/"),
            code="configuration-in-memory",
        )
    provider = next((file for place in _PROVIDERS for file in sorted((root / place).glob("agent-provider-*"))), None)
    is_read = any(file.is_relative_to(root / place) for file in files for place in _READ_BY_PROVIDER)
    if provider is not None and is_read and not _is_provider_disabled(root):
        message = f"this image's own provider, {provider}, starts a second VPN and Kubernetes from the p2p block"
        yield Finding("provider", Severity.WRONG, message, _remedy(root), code="second-provider")


def _below(file: Path, directory: Path) -> Path:
    """Return `file` relative to `directory`, or a nonexistent path if the file is outside it."""
    return file.relative_to(directory) if file.is_relative_to(directory) else Path("(elsewhere)")


def _is_provider_disabled(root: Path) -> bool:
    if os.path.lexists(root / _OUR_PROVIDER):
        return True
    try:
        return any(_CONDITION in file.read_text(errors="replace") for file in (root / _DROP_INS).glob("*.conf"))
    except OSError:  # only root can read the drop-in, or fix it
        return False


def _remedy(root: Path) -> str:
    """Return the command that disables the OS image's own Kairos agent or, without systemd, advice to change images."""
    if not any((root / place / "systemd/systemd").exists() for place in ("usr/lib", "lib")):
        return "boot an image of the variant core: it has no provider"
    directory = shlex.quote(str(root / _DROP_INS))
    written = f"mkdir -p {directory} && printf '[Unit]\\n{_CONDITION}\\n' >{directory}/kairos.conf"
    # One of the provider's two units is missing, and a single systemctl call would then skip the other.
    ended = "for unit in kairos-agent edgevpn edgevpn@kairos; do systemctl disable --now $unit; done"
    return Command(f"{written}; systemctl daemon-reload; {ended}" if root == Path("/") else written)
