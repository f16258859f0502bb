"""Defines the kubelet's service, and the rules for reading its log. No I/O."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace

from kairos_core import API_PORT, NodePlan
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_engine_kubeadm.tokens import SECRETS
from kairos_sdk.engine.data_mounts import DataMounts
from kairos_sdk.service.apply import WantedService
from kairos_sdk.service.definition import File, Service
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.log_parser import LogParser
from kairos_sdk.service.supervisor import Supervisor

SERVICE = "kubelet"

JOURNAL = LogParser(
    program="the kubelet",
    start=re.compile(r"^Started .*run by Kairos"),
    lines={"fatal": re.compile(r'^E\d{4} .*\] ("command failed".*)$')},
    hopeless={
        "unknown flag": "remove the unknown flag from kubeadm.kubelet_args",
        "failed to merge kubelet configs": "correct the value in kubeadm.kubelet",
        "failed to validate kubelet configuration": "correct the value in kubeadm.kubelet or kubeadm.kubelet_args",
        "running with swap on is not supported": "turn swap off: swapoff -a",
    },
    join_token=SECRETS,
)

_UNIT = f"/etc/systemd/system/{SERVICE}.service"
_PACKAGED_DROP_IN = File(
    f"{_UNIT}.d/10-kubeadm.conf",
    "# Written by Kairos. Hides the drop-in of the kubeadm package, which would replace the kubelet's command.\n",
    0o644,
)


def arguments(plan: NodePlan, settings: KubeadmSettings, drop_in: File | None = None) -> tuple[str, ...]:
    """Return the kubelet's arguments. The user's arguments come last, so they override those of Kairos."""
    return (
        f"--config={paths.KUBELET_CONFIG}",
        f"--kubeconfig={paths.KUBELET_KUBECONFIG}",
        f"--bootstrap-kubeconfig={paths.BOOTSTRAP_KUBECONFIG}",
        f"--hostname-override={plan.node_name}",
        f"--node-ip={plan.attachment.node_ip}",
        *([f"--config-dir={drop_in.path.rpartition('/')[0]}"] if drop_in else []),
        *settings.kubelet_args,
    )


def data_mounts(disk: Disk, settings: KubeadmSettings) -> DataMounts:
    """Return the mounts without which the kubelet must not start."""
    return DataMounts(disk, paths.HOME, (paths.KUBELET, "/var/lib/containerd", settings.etcd_directory))


def wanted_service(  # noqa: PLR0913 - the options are keywords
    plan: NodePlan,
    settings: KubeadmSettings,
    supervisor: Supervisor,
    kubelet: str,
    drop_in: File | None = None,
    *,
    mounts: str = "",
) -> WantedService:
    """Return the kubelet's service with all its files. `kubelet` is the binary's path; `mounts` is as in `Service`."""
    command = ("-c", _start_script(settings), kubelet, *arguments(plan, settings, drop_in))
    # The kubelet needs no HTTP proxy: the container runtime pulls the images.
    service = Service(SERVICE, command, {}, title="kubelet", block="kubeadm", no_proxy=None)
    files = supervisor.files(service, "/bin/sh")
    others: tuple[File, ...] = ()
    if any(file.path == _UNIT for file in files):
        others += (_PACKAGED_DROP_IN,)
    if drop_in:
        others += (drop_in,)
    static_pods = tuple(
        File(f"{paths.STATIC_PODS}/{each.name}", each.content_for(API_PORT, kubeconfig=paths.ADMIN_KUBECONFIG))
        for each in plan.attachment.manifests
        if each.static_pod
    )
    return WantedService(
        name=SERVICE,
        read_at_start=(*supervisor.files(replace(service, mounts=mounts), "/bin/sh"), *others),
        compared=(*files, *others),
        read_later=static_pods,
        data_directory=settings.etcd_directory,
    )


def _start_script(settings: KubeadmSettings) -> str:
    """Return the shell script that delays the kubelet until it can run safely.

    The kubelet exits without the files that kubeadm writes, and kubeadm waits for the kubelet. And on a master that has
    lost its data, the kubelet would start an empty etcd at boot, before the agent can prevent it.
    """
    has_data = f"[ ! -e {paths.ETCD_EXPECTED} ] || [ -d {shlex.quote(settings.etcd_directory)}/member ]"
    is_ready = f"[ -s {paths.KUBELET_CONFIG} ] && [ -s {paths.KUBELET_FLAGS} ] && {{ {has_data}; }}"
    return f'until {is_ready}; do sleep 0.2; done; . {paths.KUBELET_FLAGS}; exec "$0" $KUBELET_KUBEADM_ARGS "$@"'
