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

_ETCD_BY_BRANCH = {
    32: {(0, 0): (5, 16), (4, 1): (5, 21), (11, 2): (5, 26)},
    33: {(0, 0): (5, 21), (7, 1): (5, 25), (7, 2): (5, 26), (11, 1): (6, 7), (13, 1): (6, 12)},
    34: {(0, 0): (6, 4), (2, 1): (6, 5), (3, 1): (6, 6), (3, 2): (6, 7), (9, 1): (6, 12), (10, 1): (6, 14)},
    35: {(0, 0): (6, 6), (0, 3): (6, 7), (6, 1): (6, 12), (7, 1): (6, 14)},
    36: {(0, 0): (6, 7), (2, 1): (6, 12), (3, 1): (6, 14)},
    37: {(0, 0): (7, 1), (3, 1): (7, 4)},
    38: {(0, 0): (7, 4)},
}
"""By k3s' minor version, and then by the patch and build from which its go.mod has it: the x and y of etcd 3.x.y."""

_OLDEST_PREDECESSOR = {6: (5, 26), 7: (6, 11)}
"""By the x of etcd 3.x: the oldest etcd whose members it may replace."""


def etcd_of(version: str) -> str:
    """Return the data format of the etcd in a k3s version."""
    return f"3.{_etcd_in(version)[0]}.0"


def check_etcd_step(before: str, *, is_restore: bool) -> None:
    """Raise Fatal unless this k3s can use etcd data from the k3s version `before`. A restore takes any older data.

    After a skipped step, the real etcd fails only if the cluster has ever removed a member. The fake assumes so.
    """
    if not (_numbers(before) and _numbers(running_version())):
        return
    old = _etcd_in(before)
    new = _etcd_in(running_version())[0]
    if old[0] > new or (old[0] < new and not is_restore and old < _OLDEST_PREDECESSOR[new]):
        raise Fatal(f"failed to start etcd: etcd 3.{new}.0 cannot use the data of k3s {before}")


def _etcd_in(version: str) -> tuple[int, int]:
    _, minor, *release = _numbers(version) or (1, 36, 3, 1)
    if minor < min(_ETCD_BY_BRANCH):
        return 5, 21  # 1.31 has ended with it
    branch = _ETCD_BY_BRANCH[min(minor, max(_ETCD_BY_BRANCH))]
    return branch[max(first for first in branch if first <= tuple(release))]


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
