"""Checks two k3s requirements on Red Hat and SUSE: the SELinux policy is installed, and nm-cloud-setup is disabled.

Source: k3s-io/k3s, install.sh (setup_selinux, and the unit's check for nm-cloud-setup).
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from pathlib import Path

from kairos_core import Finding, Severity
from kairos_sdk.host.files import read_or_empty

_POLICY = "usr/share/selinux/packages/k3s.pp"
_LABEL = "container_runtime_exec_t"


def examine_host(root: Path, program: str | None) -> Iterator[Finding]:
    """Yield findings on SELinux if it is enforcing, and on nm-cloud-setup if it is enabled."""
    if _is_enforcing(root):
        yield _selinux(root, program)
    units = sorted({link.name for link in root.glob("etc/systemd/system/*.wants/nm-cloud-setup.*")})
    if units:
        message = "nm-cloud-setup is enabled; its routing rules can send pod traffic to the wrong interface"
        yield Finding("nm-cloud-setup", Severity.NOTE, message, f"systemctl disable {' '.join(units)}; reboot")


def _selinux(root: Path, program: str | None) -> Finding:
    if not (root / _POLICY).exists():
        remedy = "install the packages container-selinux and k3s-selinux: https://docs.k3s.io/advanced#selinux-support"
        return Finding("SELinux", Severity.NOTE, "SELinux is enforcing, and the policy for k3s is missing", remedy)
    if program is not None and _LABEL not in _context(program):
        message = f"SELinux is enforcing, and {program} is not labeled {_LABEL}"
        return Finding(
            "SELinux", Severity.NOTE, message, f"chcon -t {_LABEL} {shlex.quote(program)}; kairos engine restart"
        )
    return Finding("SELinux", Severity.OK, "SELinux is enforcing, and the policy for k3s is installed")


def _is_enforcing(root: Path) -> bool:
    return read_or_empty(root / "sys/fs/selinux/enforce").strip() == "1"


def _context(program: str) -> str:
    try:
        return os.getxattr(program, "security.selinux").decode(errors="replace")
    except OSError:
        return ""
