"""Turns the networks' manifests into files that k3s deploys, and empties the files of unwanted ones. Pure.

When a file disappears, k3s leaves the file's objects in the cluster; it deletes them when the file stays and is empty.
So a manifest that no network wants is emptied, and stays empty until k3s is removed.

Each master deploys all its files when it starts, and later those that change. So the objects are gone when the last
master has emptied the file. A master that was away may bring them back when it starts, until its agent empties its
file.

Source: k3s-io/k3s, pkg/deploy/controller.go; k3s#5560 (v1.22.10, v1.23.7, v1.24.1 and later: an emptied file deletes).
"""

from __future__ import annotations

from collections.abc import Iterable

from kairos_core import EngineError, File, Manifest, NodePlan

_DEPLOYED, _STATIC = "server/manifests", "agent/pod-manifests"

EMPTY = "# Emptied by Kairos: so k3s deletes what it deployed from here, which it would keep without the file.\n"


def manifest_files(
    plan: NodePlan, data_directory: str, api_port: int, kubeconfig: str = Manifest.DEFAULT_KUBECONFIG
) -> tuple[File, ...]:
    """Return the networks' manifests: k3s deploys those of one directory, its kubelet runs the static pods of another.

    Raises EngineError for a name that k3s does not read.
    """
    files = []
    for manifest in plan.attachment.manifests if plan.role.is_master else ():
        if "/" in manifest.name or not manifest.name.endswith((".yaml", ".yml", ".json")):
            raise EngineError(
                f"{manifest.name!r} is no name for a manifest: k3s reads *.yaml, *.yml and *.json of one "
                "directory. Rename it in the network that offers it."
            )
        directory = _STATIC if manifest.static_pod else _DEPLOYED
        content = manifest.content_for(api_port, kubeconfig=kubeconfig)
        files.append(File(f"{data_directory}/{directory}/{manifest.name}", content))
    return tuple(files)


def emptied_files(made: Iterable[str], wanted: Iterable[File], data_directory: str) -> tuple[File, ...]:
    """Return the files of manifests that no network wants any more; `made` are the paths that the record names.

    The kubelet ends a static pod by itself when its file disappears.
    """
    kept = {file.path for file in wanted}
    directory = f"{data_directory}/{_DEPLOYED}/"
    return tuple(File(path, EMPTY) for path in made if path.startswith(directory) and path not in kept)
