"""Applies the Kubernetes objects that a master maintains: the workers' bootstrap token and network plugin manifests."""

from __future__ import annotations

import json
import logging
import re

from kairos_core import API_PORT, EngineError, NodePlan
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.configuration import cluster_objects, token_secret_name
from kairos_engine_kubeadm.kubelet import JOURNAL
from kairos_engine_kubeadm.kubelet_config import KubeletConfig
from kairos_engine_kubeadm.programs import kubectl_command
from kairos_engine_kubeadm.tokens import JoinSecrets
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.host.trees import delete_tree
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import complete_program

DIRECTORY = f"{paths.HOME.state}/manifests"
"""Copies of the applied manifests. When a network withdraws a manifest, the copy is used to delete its objects."""

_OWN = "kairos.yaml"
_APPLY = ("apply", "--server-side", "--field-manager=kairos", "--validate=false")
_CONFLICT = re.compile(r"Apply failed with \d+ conflict")

KUBECTL_TIMEOUT = 60.0
"""Seconds for one kubectl command. It may wait for a slow admission webhook."""

logger = logging.getLogger(__name__)


def network_manifests(plan: NodePlan) -> tuple[File, ...]:
    """Return the network plugins' manifests that are applied through the API server."""
    return tuple(
        File(f"{DIRECTORY}/{each.name}", each.content_for(API_PORT, kubeconfig=paths.ADMIN_KUBECONFIG))
        for each in plan.attachment.manifests
        if not each.static_pod
    )


async def apply_addons(disk: Disk, plan: NodePlan, secrets: JoinSecrets, revocations: int) -> None:
    """Apply this master's manifests, and delete the bootstrap tokens known to revoked machines. Raises EngineError."""
    own = File(f"{DIRECTORY}/{_OWN}", cluster_objects(secrets.worker_bootstrap_token(revocations)))
    wanted = {disk.path(file.path): file for file in (own, *network_manifests(plan))}
    if revocations:
        names = [token_secret_name(secrets.worker_bootstrap_token(number)) for number in range(revocations)]
        await _kubectl(disk, "delete", "--namespace=kube-system", "--ignore-not-found", "secret", *names)
    for path in set(disk.path(DIRECTORY).glob("[!.]*")) - wanted.keys():
        await _kubectl(disk, "delete", "--ignore-not-found", "--wait=false", f"--filename={path}")
        path.unlink(missing_ok=True)
    for file in wanted.values():
        await finish_in_thread(disk.write, file)
    # No node could join without these objects, so Kairos insists on them.
    await _kubectl(disk, *_APPLY, "--force-conflicts", f"--filename={disk.path(own.path)}")
    for file in network_manifests(plan):
        await _apply_unless_managed(disk, file)


async def _apply_unless_managed(disk: Disk, file: File) -> None:
    """Apply a manifest, except for the objects in which somebody else has changed one of its fields."""
    try:
        await _kubectl(disk, *_APPLY, f"--filename={disk.path(file.path)}")
    except EngineError as error:
        if not _CONFLICT.search(str(error)):
            raise
        logger.warning(
            "an object of %s is not updated, because it has another manager. Make your change in Kairos' settings "
            "instead, or copy that file's values into your own manifest: %s",
            file.path,
            error,
        )


async def reset_kubelet_keys(disk: Disk, config: KubeletConfig) -> None:
    """Reset the keys that were removed from `kubeadm.kubelet` for the nodes that join later. Raises EngineError."""
    target = ("--namespace=kube-system", "configmap/kubelet-config")
    if config.removed():
        text = await _kubectl(disk, "get", *target, "--output=jsonpath={.data.kubelet}")
        if changed := config.without_removed(text):
            patch = File(f"{DIRECTORY}/.kubelet-config.json", json.dumps({"data": {"kubelet": changed}}))
            await finish_in_thread(disk.write, patch)
            await _kubectl(disk, "patch", *target, f"--patch-file={disk.path(patch.path)}")


def forget_addons(disk: Disk) -> None:
    """Delete the local copies of the applied manifests. The objects stay in the cluster."""
    delete_tree(disk.path(DIRECTORY), ignore_errors=True)


async def _kubectl(disk: Disk, *arguments: str) -> str:
    code, output, errors = await complete_program(*kubectl_command(disk), *arguments, timeout=KUBECTL_TIMEOUT)
    if code:
        reason = " ".join(JOURNAL.blotted(errors.strip() or output, ()).split())[:360]
        raise EngineError(f"kubectl {arguments[0]} failed with exit code {code}: {reason or 'no output'}")
    return output
