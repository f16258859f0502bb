"""Keeps other users out of the directories `agent` and `server` in k3s' data directory. These functions block.

k3s writes secrets there into files that everybody may read, such as the logins of registries in containerd's
configuration. It gives the two directories the mode 0700 only if it creates them. But Kairos may be first, with an
archive of images, a manifest or one of `p2p.files`. All of k3s' other private directories are inside these two.

Source: k3s-io/k3s, pkg/agent/run.go, pkg/agent/util/file.go and pkg/server/server.go.
"""

import stat

from kairos_core import EngineError
from kairos_engine_k3s.launch import Launch
from kairos_sdk.service.installed_files import Disk

_MODE = 0o700

_PRIVATE = ("agent", "server", "server.until-*")
"""The last is the directory of a former master, which keeps its mode when it is set aside."""


def create_private_directories(disk: Disk, launch: Launch) -> None:
    """Create the directories that this k3s needs, before anything is written into them. Raises EngineError."""
    for name in ("agent", "server") if launch.is_server else ("agent",):
        path = disk.path(f"{launch.data_directory}/{name}")
        try:
            path.mkdir(_MODE, parents=True, exist_ok=True)
        except OSError as error:
            raise EngineError(f"cannot create {path}: {error.strerror}. Check the disk.") from None
    restrict_directories(disk, launch)


def restrict_directories(disk: Disk, launch: Launch) -> None:
    """Correct the mode of those that exist, also in the previous data directory. Raises EngineError."""
    data_directories = {launch.data_directory, disk.state().data_directory} - {""}
    paths = [path for each in data_directories for pattern in _PRIVATE for path in disk.path(each).glob(pattern)]
    for path in paths:
        try:
            if path.is_dir() and path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                path.chmod(_MODE)
        except OSError as error:
            raise EngineError(
                f"cannot give {path} the mode 0700: {error.strerror}. Other users could read the secrets of k3s there. "
                "Check the disk."
            ) from None
