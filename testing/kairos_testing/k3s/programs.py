"""Unpacks the programs of a release into `data/HASH`, as each command of k3s does before it runs.

Source: k3s-io/k3s, cmd/k3s/main.go (findDataDir, extract).
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from kairos_testing.k3s import running_version
from kairos_testing.k3s.configuration import configured_value, find_flag
from kairos_testing.k3s.log import log

_DEFAULT = "var/lib/rancher/k3s"
_CNI_PLUGINS = ("bandwidth", "bridge", "firewall", "flannel", "host-local", "loopback", "portmap")


def unpack_programs(argv: Sequence[str], environment: Mapping[str, str]) -> None:
    """Unpack this release, unless the chosen or the default data directory has it. No release is ever deleted.

    The file `bin/k3s` of a release holds its version. Raises OSError.
    """
    if "KAIROS_STAND_IN_ROOT" not in environment:  # not installed as `k3s`: a test uses it as a plain kubectl
        return
    root = Path(environment["KAIROS_STAND_IN_ROOT"])
    name = hashlib.sha256(f"programs of {running_version()}".encode()).hexdigest()
    data = _data_directory(argv, environment, root) / "data"
    if any((each / name / "bin/k3s").exists() for each in (data, root / _DEFAULT / "data")):
        return
    data.mkdir(parents=True, exist_ok=True)
    log("info", f"Acquiring lock file {data / '.lock'}")
    (data / ".lock").touch(mode=0o600)
    with (data / ".lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (data / name).exists():
            _unpack(data / name)


def _data_directory(argv: Sequence[str], environment: Mapping[str, str], root: Path) -> Path:
    """Return where to unpack. Here the variable wins over the flag, and --config is not read."""
    given = (
        environment.get("K3S_DATA_DIR")
        or find_flag(argv, "--data-dir", "-d")
        or configured_value("data-dir", environment)
    )
    if given:
        return Path(given).absolute()
    if root == Path("/") and os.geteuid() != 0:
        return Path.home() / ".rancher/k3s"
    return root / _DEFAULT


def _unpack(release: Path) -> None:
    log("info", f"Preparing data dir {release}")
    draft = release.with_name(f"{release.name}-tmp")
    shutil.rmtree(draft, ignore_errors=True)
    (draft / "bin").mkdir(parents=True)
    (draft / "bin/k3s").write_text(running_version())
    (draft / "bin/cni").touch()
    current = release.with_name("current")
    if current.is_symlink():
        current.replace(release.with_name("previous"))
    current.symlink_to(release)
    draft.rename(release)
    _link_cni_plugins(release)


def _link_cni_plugins(release: Path) -> None:
    """Point the links in `data/cni` to a release. A plugin that the user has put there stays."""
    directory = release.with_name("cni")
    directory.mkdir(exist_ok=True)
    for name in ("cni", *_CNI_PLUGINS):
        link = directory / name
        if link.is_symlink() or name == "cni":
            link.unlink(missing_ok=True)
        if not link.exists():
            link.symlink_to(release / "bin/cni")
