"""The certificates of k0s, below its data directory.

A controller replaces all that its own authorities have signed at each start, and kubelets renew theirs while they run.
Source: pkg/certificate/manager.go, pkg/component/controller/workerconfig/reconciler.go.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from kairos_core import Certificate
from kairos_engine_k0s.launch import KUBELET_CONFIG, Launch
from kairos_sdk.service.certificates import RenewedAtStart, read_certificates
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.supervisor import Supervisor

_NAMES = (
    "ca front-proxy-ca etcd/ca server admin ccm scheduler k0s-api front-proxy-client apiserver-kubelet-client "
    "apiserver-etcd-client etcd/server etcd/peer"
)


class K0sCertificates(RenewedAtStart):
    """The certificates of a k0s controller. A worker reports only the cluster's CA, even if it was a controller."""

    def __init__(self, disk: Disk, supervisor: Supervisor, changing: asyncio.Lock) -> None:
        super().__init__(disk, supervisor, changing, [f"pki/{name}.crt" for name in _NAMES.split()])

    async def read(self) -> Sequence[Certificate]:
        found = await super().read()
        is_controller = (await asyncio.to_thread(self._disk.state)).service == "k0scontroller"
        return found if is_controller else [each for each in found if each.name.endswith("/pki/ca.crt")]


def is_kubelet_locked_out(disk: Disk, launch: Launch) -> bool:
    """Return True if the kubelet's certificate has expired, and k0s would get a new one without its kubeconfig.

    k0s uses a token only while that file is missing; a controller issues its own. Source: pkg/component/worker/utils.go
    """
    data = launch.data_directory
    if not (launch.is_controller or launch.token) or not disk.path(f"{data}/{KUBELET_CONFIG}").exists():
        return False
    found = read_certificates(disk, [f"{launch.kubelet_directory}/pki/kubelet-client-current.pem"])
    return any(each.not_after < time.time() for each in found)
