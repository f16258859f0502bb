"""The certificates of k0s, below its data directory.

A controller replaces all that its own authorities have signed at each start, and kubelets renew theirs while they run.
Source: pkg/certificate/manager.go, pkg/component/controller/workerconfig/reconciler.go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from kairos_core import Certificate, Disk, RenewedAtStart, Supervisor

_NAMES = (
    "ca front-proxy-ca etcd/ca server admin ccm scheduler k0s-api front-proxy-client apiserver-kubelet-client "
    "apiserver-etcd-client etcd/server etcd/peer"
)


class K0sCertificates(RenewedAtStart):
    """The certificates of a k0s controller. A worker reports only the cluster's CA, even if it was a controller."""

    def __init__(self, disk: Disk, supervisor: Supervisor, changing: asyncio.Lock) -> None:
        super().__init__(disk, supervisor, changing, [f"pki/{name}.crt" for name in _NAMES.split()])
        self._state = disk.state

    async def read(self) -> Sequence[Certificate]:
        found = await super().read()
        is_controller = (await asyncio.to_thread(self._state)).service == "k0scontroller"
        return found if is_controller else [each for each in found if each.name.endswith("/pki/ca.crt")]
