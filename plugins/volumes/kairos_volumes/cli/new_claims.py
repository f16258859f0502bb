"""Gives a claim a volume before any pod uses it, so that a backup can be restored into it."""

from __future__ import annotations

import asyncio

from kairos_app.cli.kubeconfig import fetch_kubeconfig
from kairos_app.cli.progress import Progress
from kairos_core import ControlError
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.kubernetes.placement import placement_of
from kairos_sdk.kubernetes.retrying import RetryingClient
from kairos_volumes.cli.client import VolumeClient
from kairos_volumes.cluster.provisioned_claims import SELECTED_NODE

PATIENCE = 120.0
"""Seconds that a provisioner may take. That of k3s first pulls an image."""

_CLAIM = "PersistentVolumeClaim"


def provide_claim(client: VolumeClient, claim: str, node: str | None, size: int) -> None:
    """Create a claim of the default class unless it exists, and wait for its volume on a node. Raises KairosError."""
    namespace, _, name = claim.partition("/")
    api = RetryingClient(fetch_kubeconfig(client.api), "kairos-volumes")
    asyncio.run(_request_volume(api, claim, node, size))
    progress = Progress(PATIENCE)
    while not any(each["machines"] or each["unsupported"] for each in client.listing(claim, is_fresh=False)["volumes"]):
        if progress.is_over:
            raise ControlError(f"the claim {claim} has got no volume. See: kubectl -n {namespace} describe pvc {name}")
        progress.report(f"{claim}: waiting for its volume")
        progress.pause(0.5)


async def _request_volume(api: KubernetesClient, claim: str, node: str | None, size: int) -> None:
    """Select a node, as the scheduler does for the first pod of a claim."""
    usable = sorted(name for name, each in (await placement_of(api, [], PATIENCE)).items() if each.takes_pods)
    if not usable or node not in (None, *usable):
        raise ControlError(f"name a Node that takes pods with --to. Those are: {', '.join(usable) or 'none'}")
    namespace, _, name = claim.partition("/")
    metadata = {"namespace": namespace, "name": name, "annotations": {SELECTED_NODE: node or usable[0]}}
    if await api.get(_CLAIM, namespace, name) is not None:
        await api.patch(_CLAIM, namespace, name, {"metadata": metadata})
        return
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{size // 2**30 + 1}Gi"}}}
    await api.create({"apiVersion": "v1", "kind": _CLAIM, "metadata": metadata, "spec": spec})
