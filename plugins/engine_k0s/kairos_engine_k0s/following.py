"""Points workers at a master that was restored at another address. k0s itself keeps the address of the first join."""

from __future__ import annotations

from urllib.parse import urlsplit

from kairos_core import EngineError, NodePlan, with_server
from kairos_core.system.files import is_present
from kairos_engine_k0s.launch import ADMIN, HOME, KUBELET_CONFIG, Launch
from kairos_sdk.service.definition import File
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import run_program

RESTORED = f"{HOME.state}/restored"
"""Exists on a restored master until kube-proxy uses its address."""


def moved_kubeconfig(disk: Disk, launch: Launch, plan: NodePlan) -> File | None:
    """Return kubelet.conf updated to the master's new address, or None if no change is needed. Raises EngineError.

    A controller that has its data is left alone, since a restart would stop its API server.
    """
    host = urlsplit(plan.join.server).hostname if plan.join else None
    has_data = not launch.spec.has_etcd or is_present(disk.path(f"{launch.data_directory}/etcd/member"))
    if not host or launch.token is None or (launch.is_controller and has_data):
        return None
    is_new = disk.read(launch.token.path) not in (None, launch.token.content)  # the token names the master too
    return kubeconfig_for(disk, launch.data_directory, host) if is_new else None


def kubeconfig_for(disk: Disk, data_directory: str, host: str) -> File | None:
    """Return a kubelet.conf that points to the API server at `host`. Raises EngineError.

    Return None if the existing file is missing or already correct.

    Even a controller reads its kubelet's settings from the server in that file before it starts the kubelet.
    """
    name = f"{data_directory}/{KUBELET_CONFIG}"
    text = disk.read(name)
    if not text or f"//{host}:" in text or f"//[{host}]:" in text:
        return None
    try:
        return File(name, with_server(text, host))
    except ValueError, KeyError, TypeError:
        raise EngineError(f"{name} is damaged. Delete the file so that this node can join again.") from None


async def restart_kube_proxy(disk: Disk, program: str, launch: Launch, plan: NodePlan) -> None:
    """After a restore, recreate the kube-proxy pods so that they use the master's new address.

    This happens only after k0s has written that address to their configuration. Raises EngineError.

    kube-proxy reads the address only at its start. Services keep working while it restarts.
    """
    if not is_present(disk.path(RESTORED)):
        return
    kubectl = (
        program,
        "kubectl",
        f"--kubeconfig={disk.path(launch.data_directory)}/{ADMIN}",
        "--namespace=kube-system",
    )
    _, config = await run_program(*kubectl, "get", "configmap", "kube-proxy", "--ignore-not-found", "--output=yaml")
    hosts = (plan.attachment.node_ip, f"[{plan.attachment.node_ip}]", "localhost")
    if any(f"https://{host}:" in config for host in hosts):
        await run_program(*kubectl, "delete", "pods", "--selector=k8s-app=kube-proxy", "--wait=false")
    elif config and "externalAddress" not in (launch.configuration.content if launch.configuration else ""):
        return  # k0s has not updated it yet
    disk.remove(RESTORED)
