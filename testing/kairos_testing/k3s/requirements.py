"""The conditions under which a current k3s refuses to start: its passwords' file, cgroups, and etcd's versions.

Source: k3s-io/k3s, pkg/cluster/bootstrap.go; kubernetes.io, reference/config-api/kubelet-config; etcd.io, upgrades.
"""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

from kairos_testing.k3s import running_version
from kairos_testing.k3s.flags import Options
from kairos_testing.k3s.log import Fatal, Shutdown
from kairos_testing.k3s.pair import write_private

_ETCD_STEPS = {"3.6.0": (1, 33, 7, 3), "3.7.0": (1, 36, 2, 1)}
"""By the version of etcd: the oldest k3s whose data it takes over."""


def etcd_of(version: str) -> str:
    """Return the data format of the etcd in a k3s version."""
    minor = _numbers(version)[:2] or (1, 34)
    if minor < (1, 34):
        return "3.5.0"
    return "3.6.0" if minor < (1, 37) else "3.7.0"


def check_etcd_step(before: str, *, is_restore: bool) -> None:
    """Raise Fatal unless this k3s can use etcd data from the k3s version `before`. A restore takes any older data."""
    old = etcd_of(before)
    new = etcd_of(running_version())
    if old == new or not (_numbers(before) and _numbers(running_version())):
        return
    if old > new or (not is_restore and _numbers(before) < _ETCD_STEPS[new]):
        raise Fatal(f"failed to start etcd: etcd {new} cannot use the data of k3s {before}")


def check_cgroups(options: Options, root: Path) -> None:
    """Raise Fatal on cgroup v1, from Kubernetes 1.35.

    A test simulates it with a directory sys/fs/cgroup that lacks `cgroup.controllers`. The host's real hierarchies do
    not count, so that tests have the same result on every host.
    """
    cgroups = root / "sys/fs/cgroup"
    is_v1 = cgroups.exists() and not (cgroups / "cgroup.controllers").exists() and not any(cgroups.glob("*/tasks"))
    if (
        is_v1
        and _numbers(running_version()) >= (1, 35)
        and options.component("kubelet-arg", "fail-cgroupv1", "true") != "false"
    ):
        raise Shutdown(
            "kubelet exited: failed to validate kubelet configuration, error: kubelet is configured to not run on a "
            "host using cgroup v1"
        )


def format_passwords(agent_password: str) -> str:
    """Return the text of `cred/passwd`. It depends only on the workers' own password, of which it has a digest."""
    return f"{hashlib.sha256(agent_password.encode()).hexdigest()},node,node,k3s:agent\n"


def reconcile_passwords(file: Path, stored: str, stored_at: float, wanted: str) -> None:
    """Compare `cred/passwd` with the datastore's copy, then write the passwords of this start. Raises Fatal."""
    if file.exists() and file.read_text() != stored and file.stat().st_mtime > stored_at:
        raise Fatal(
            f"{file} newer than datastore and could cause a cluster outage. Remove the file(s) from disk and restart "
            "to be recreated from datastore."
        )
    write_private(file, wanted)


def _numbers(version: str) -> tuple[int, ...]:
    found = re.fullmatch(r"v(\d+)\.(\d+)\.(\d+)\+k3s(\d+)", version)
    return tuple(map(int, found.groups())) if found else ()
