"""Backs up the cluster before its adoption, in files from which k3s restores it without Kairos."""

from __future__ import annotations

import shutil
import time

from kairos_core import EngineError
from kairos_core.system.files import commit
from kairos_engine_k3s.adoption.installation import Installation
from kairos_engine_k3s.launch import ADOPTION_BACKUP
from kairos_engine_k3s.server_directory import ETCD, SQLITE, ServerDirectory
from kairos_engine_k3s.snapshots import OPTIONAL, REQUIRED, save_data
from kairos_sdk.datastore.files import SnapshotFiles
from kairos_sdk.datastore.operations import datastore_errors, finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.installed_files import Disk

_SPARE_SPACE = 200 << 20
"""Bytes that must stay free, so that the backup does not stop the datastore on the same disk."""


async def back_up(installation: Installation, disk: Disk) -> str:
    """Save the datastore, the token and the keys of this server, and return their directory. Raises EngineError.

    That is beside k3s' directory `server`, where no restore and no purge of Kairos reaches it.
    """
    launch = installation.launch
    server = ServerDirectory(disk, launch.data_directory)
    draft = disk.path(f"{launch.data_directory}/.before-kairos")
    target = f"{launch.data_directory}/{ADOPTION_BACKUP}{time.strftime('%Y%m%d-%H%M%S')}"
    with datastore_errors("back up the cluster"):
        await finish_in_thread(delete_tree, draft, ignore_errors=True)
        needed = (server.path / (ETCD if server.kind == "etcd" else SQLITE)).stat().st_size + _SPARE_SPACE
        if shutil.disk_usage(server.path).free < needed:
            raise EngineError(f"the backup needs {needed >> 20} MiB in {launch.data_directory}. Free some disk space")
    async with SnapshotFiles.create(draft, server.kind or "") as files:
        await save_data(files, server, launch)
        await finish_in_thread(files.add_keys, server.path, REQUIRED, OPTIONAL)
        await files.finish("k3s", "", "")  # verifies the data, and writes it to the disk
        await finish_in_thread(commit, draft, disk.path(target))
    return target
