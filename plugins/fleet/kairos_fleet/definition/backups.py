"""Puts the cluster's definition into a backup.

kairos-definition.json   {"definition", "master_settings", "files", "omitted"}; a restore adds the "version" to install
kairos-file-*            the files that the settings name; see `named_files`
kairos-settings.json     the encrypted file of applied settings
kairos-setup.json        the signed orders and the ledger's values; see `network_setup`
"""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from kairos_fleet.definition.keeper import Definitions
from kairos_fleet.definition.kubernetes_target import Target
from kairos_fleet.definition.master_settings import encode
from kairos_fleet.definition.named_files import add_to_backup
from kairos_fleet.definition.network_setup import SETUP_FILE, NetworkSetup
from kairos_fleet.definition.record import KUBERNETES, Definition
from kairos_fleet.files import write_file
from kairos_fleet.storage import BlobStore
from kairos_sdk.blobs.store import Blob
from kairos_sdk.errors import disk_errors
from kairos_sdk.host.blocking import finish_in_thread

DEFINITION = "kairos-definition.json"
SETTINGS_FILE = "kairos-settings.json"

MAX_TARGETS = 2000
"""Characters of the targets in a backup's metadata. Holders refuse metadata of more than 4096."""


class BackupDefinition:
    """The cluster's definition, as a part of this master's backups."""

    def __init__(self, definitions: Definitions, store: BlobStore) -> None:
        self._definitions = definitions
        self._store = store
        self.omitted: Mapping[str, str] = {}
        """The files that the settings name and the last backup lacks, with the reasons."""

    def targets(self) -> Mapping[str, Any]:
        """Return the version and the applied settings, as the metadata of a backup names them."""
        return _targets(self._definitions.with_kept_files())

    async def add_to(self, directory: Path) -> Mapping[str, Any]:
        """Add the definition to the files of a snapshot, and return its `targets`. Raises KairosError."""
        definition = self._definitions.with_kept_files()
        store = self._store
        masters = self._definitions.observer.master_settings
        table = await asyncio.to_thread(masters.effective)
        found = await asyncio.to_thread(masters.files)
        with disk_errors(f"write to {directory}"):
            files, omitted = await asyncio.to_thread(add_to_backup, found, directory)
            external = (name for name, each in table.items() if "etcd-servers" in name + each.shown)
            self.omitted = omitted | dict.fromkeys(external, "an external datastore")
            content = {"definition": definition.to_json(), "master_settings": encode(table), "omitted": self.omitted}
            text = json.dumps({**content, "files": [*map(asdict, files)]}, indent=2)
            await finish_in_thread(write_file, directory / DEFINITION, text.encode())
            setup = await asyncio.to_thread(NetworkSetup.of(self._definitions.host).encode)
            await finish_in_thread(write_file, directory / SETUP_FILE, setup)
            if (settings := definition.settings) and store.has(blob := Blob(settings["sha256"], settings["size"])):
                await asyncio.to_thread(shutil.copyfile, store.path(blob), directory / SETTINGS_FILE)
        return _targets(definition)


def _targets(definition: Definition) -> dict[str, Any]:
    targets = dict(definition.targets)
    release = definition.kubernetes
    if release and len(json.dumps(targets)) > MAX_TARGETS:
        targets[KUBERNETES] = Target(release.engine, release.version).to_json()
    return targets
