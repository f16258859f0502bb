"""Turns the network plugins' manifests into files that k3s deploys, and empties obsolete manifest files. No I/O.

k3s keeps a file's objects when the file is deleted, but deletes them when the file is empty. So an obsolete manifest is
emptied, and stays empty until k3s is removed.

Each master deploys all its files at startup, and later those that change. So the objects are gone when the last master
has emptied the file. A master that was offline may recreate them at startup, until its agent empties its file.
Source: k3s-io/k3s, pkg/deploy/controller.go; k3s#5560.
"""

from __future__ import annotations

from collections.abc import Iterable

from kairos_core import EngineError, Manifest, NodePlan
from kairos_sdk.service.definition import File

DEPLOYED = "server/manifests"
_STATIC = "agent/pod-manifests"

EMPTY = "# Emptied by Kairos: so k3s deletes what it deployed from here, which it would keep without the file.\n"


def manifest_files(
    plan: NodePlan, data_directory: str, api_port: int, kubeconfig: str = Manifest.DEFAULT_KUBECONFIG
) -> tuple[File, ...]:
    """Return the network plugins' manifests as auto-deploy or static pod files. Raises EngineError for a bad name."""
    files = []
    for manifest in plan.attachment.manifests if plan.role.is_master else ():
        if "/" in manifest.name or not manifest.name.endswith((".yaml", ".yml", ".json")):
            raise EngineError(
                f"{manifest.name!r} is not a valid manifest name: k3s reads only *.yaml, *.yml and *.json files, "
                "without subdirectories. Rename it in the network plugin that provides it."
            )
        directory = _STATIC if manifest.static_pod else DEPLOYED
        content = manifest.content_for(api_port, kubeconfig=kubeconfig)
        files.append(File(f"{data_directory}/{directory}/{manifest.name}", content))
    return tuple(files)


def emptied_files(made: Iterable[str], wanted: Iterable[File], data_directory: str) -> tuple[File, ...]:
    """Return empty files that overwrite the obsolete auto-deploy manifests. Static pod files are deleted instead."""
    kept = {file.path for file in wanted}
    directory = f"{data_directory}/{DEPLOYED}/"
    return tuple(File(path, EMPTY) for path in made if path.startswith(directory) and path not in kept)
