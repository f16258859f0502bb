"""Labels the Node of a controller. k0s does so only if the Node registers as one, and not for a promoted worker.

kube-vip selects its nodes by that label. Source: pkg/component/controller/noderole.go of k0sproject/k0s.
"""

from __future__ import annotations

import asyncio

from kairos_core import EngineError
from kairos_engine_k0s.launch import ADMIN, Launch
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_sdk.service.installed_files import Disk

LABELS = {"node.k0sproject.io/role": "control-plane", "node-role.kubernetes.io/control-plane": "true"}


async def label_controller(disk: Disk, launch: Launch) -> bool:
    """Give this controller's Node its labels. Return False if that must be tried again, as before the Node exists."""
    if not (launch.runs_pods and launch.node_name):
        return True
    try:
        kubeconfig = await asyncio.to_thread(disk.read, f"{launch.data_directory}/{ADMIN}")
        client = KubernetesClient(kubeconfig or "", "kairos-engine-k0s")
        return bool(await client.patch("Node", "", launch.node_name, {"metadata": {"labels": LABELS}}))
    except EngineError:
        return False
