"""Reads and renews the certificates of a kubeadm control plane. Kubelets renew theirs while they run.

Source: kubernetes.io, tasks/administer-cluster/kubeadm/kubeadm-certs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kairos_core import Certificate, Certificates, EngineError
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.control_plane import restart_control_plane
from kairos_engine_kubeadm.kubelet import SERVICE
from kairos_engine_kubeadm.programs import run_kubeadm
from kairos_sdk.service.certificates import read_certificates
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

_IN_PKI = (
    "ca front-proxy-ca etcd/ca apiserver apiserver-kubelet-client apiserver-etcd-client front-proxy-client "
    "etcd/server etcd/peer etcd/healthcheck-client"
)
_FILES = (
    *(f"{paths.PKI}/{name}.crt" for name in _IN_PKI.split()),
    *(f"/etc/kubernetes/{name}.conf" for name in ("admin", "controller-manager", "scheduler")),
)


class KubeadmCertificates(Certificates):
    """The certificates in /etc/kubernetes. A worker has only the certificate authority there."""

    def __init__(self, disk: Disk, supervisor: Supervisor) -> None:
        self._disk, self._supervisor = disk, supervisor

    async def read(self) -> Sequence[Certificate]:
        return await asyncio.to_thread(read_certificates, self._disk, _FILES)

    async def renew(self) -> None:
        if await self._supervisor.is_stopped(SERVICE):  # nothing would start the control plane again
            raise EngineError("the kubelet is not running on this machine. To start it: kairos engine start")
        await run_kubeadm(self._disk, "certs", "renew", "all")
        await restart_control_plane(self._disk)
