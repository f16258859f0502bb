"""Reads and renews the certificates of a kubeadm control plane, and replaces a kubelet's expired certificate.

A kubelet renews its certificate only while that is valid. After that, as on a machine that was off for months, it needs
a bootstrap token, but kubeadm has deleted the file with the token. Source: kubernetes.io,
tasks/administer-cluster/kubeadm/kubeadm-certs and reference/access-authn-authz/kubelet-tls-bootstrapping.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence

import yaml

from kairos_core import Certificate, Certificates, EngineError
from kairos_core.yaml.parsers import load_yaml
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.control_plane import restart_control_plane
from kairos_engine_kubeadm.kubelet import SERVICE
from kairos_engine_kubeadm.programs import run_kubeadm
from kairos_sdk.engine.foreign import Intent, find_foreign, refuse_foreign
from kairos_sdk.engine.manifests import format_manifest
from kairos_sdk.host.blocking import finish_in_thread
from kairos_sdk.service.certificates import read_certificates
from kairos_sdk.service.definition import File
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

_log = logging.getLogger(__name__)


class KubeadmCertificates(Certificates):
    """The certificates in /etc/kubernetes. A worker has only the certificate authority there."""

    def __init__(self, disk: Disk, supervisor: Supervisor) -> None:
        self._disk = disk
        self._supervisor = supervisor

    async def read(self) -> Sequence[Certificate]:
        if await asyncio.to_thread(find_foreign, self._disk.root, Intent("kubeadm")):
            return ()
        return await asyncio.to_thread(read_certificates, self._disk, _FILES)

    async def renew(self) -> None:
        await asyncio.to_thread(refuse_foreign, self._disk.root, Intent("kubeadm"))
        if await self._supervisor.is_stopped(SERVICE):  # nothing would start the control plane again
            raise EngineError("the kubelet is not running on this machine. To start it: kairos engine start")
        await run_kubeadm(self._disk, "certs", "renew", "all")
        await restart_control_plane(self._disk)


class KubeletCredentials:
    """Keeps a bootstrap token on the disk exactly while the kubelet's certificate is expired."""

    def __init__(self, disk: Disk, supervisor: Supervisor) -> None:
        self._disk = disk
        self._supervisor = supervisor
        self._valid_until = 0.0

    async def converge(self, token: str) -> None:
        """Restart the kubelet with the token if it needs one. Its pods keep running. Raises EngineError."""
        if time.time() < self._valid_until:
            return
        found = read_certificates(self._disk, (paths.KUBELET_KUBECONFIG, paths.KUBELET_CERTIFICATE))
        if not found:
            return
        if time.time() < found[0].not_after:
            self._disk.remove(paths.BOOTSTRAP_KUBECONFIG)
            self._valid_until = found[0].not_after
            return
        wanted = self._bootstrap_kubeconfig(token)
        if self._disk.read(wanted.path) != wanted.content:
            _log.warning("the kubelet's certificate has expired; requesting a new one with the join token")
            await finish_in_thread(self._disk.write, wanted)
            await self._supervisor.restart(SERVICE)

    def _bootstrap_kubeconfig(self, token: str) -> File:
        try:
            server = load_yaml(self._disk.read(paths.KUBELET_KUBECONFIG) or "")["clusters"][0]["cluster"]["server"]
        except yaml.YAMLError, LookupError, TypeError:
            raise EngineError(f"{paths.KUBELET_KUBECONFIG} is damaged. Restore the file.") from None
        name = "bootstrap"
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": name, "cluster": {"server": server, "certificate-authority": paths.CA_CERTIFICATE}}],
            "users": [{"name": name, "user": {"token": token}}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
            "current-context": name,
        }
        return File(paths.BOOTSTRAP_KUBECONFIG, format_manifest([config]))
