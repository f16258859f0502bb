"""Finds the keys of the section `kubeadm` that belong to the cluster. No I/O.

kubeadm stores `cluster` and `proxy` in ConfigMaps when it creates the cluster. A restore writes them again, so the new
master needs the same values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Any

from kairos_core.interfaces.cluster_settings import ClusterSetting, SettingScope, files_in_option
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.service.nested_settings import NestedSettings, leaves_of

_DEFAULTS = {
    "kubeadm.cluster.clusterName": "kubernetes",
    "kubeadm.cluster.etcd.local.dataDir": "/var/lib/etcd",
    "kubeadm.cluster.imageRepository": "registry.k8s.io",
    "kubeadm.cluster.networking.dnsDomain": "cluster.local",
    "kubeadm.cluster.networking.podSubnet": "10.244.0.0/16",
    "kubeadm.cluster.networking.serviceSubnet": "10.96.0.0/12",
    "kubeadm.patches": "",
    "kubeadm.pod_network": "bridge",
    "kubeadm.proxy.mode": "nftables",
}
_REGISTRATION_FLAGS = ("--node-labels", "--provider-id", "--register-with-taints")
_REGISTRATION = (
    *_REGISTRATION_FLAGS,
    *("kubeadm.kubelet.providerID", "kubeadm.kubelet.registerWithTaints", "kubeadm.patches"),
)
_VERSION = "kubeadm.cluster.kubernetesVersion"

GENERATED = re.compile(
    r"/etc/kubernetes/((manifests|tmp)(/.*)?|((super-)?admin|(bootstrap-)?kubelet|controller-manager|scheduler)\.conf"
    r"|pki/(ca|sa|front-proxy-(ca|client)|apiserver(-(etcd|kubelet)-client)?|etcd/(ca|server|peer|healthcheck-client))"
    r"\.(crt|key|pub))|/var/lib/(etcd|kubelet)(/.*)?"
)
"""The files that kubeadm writes. Source: kubernetes.io, setup/best-practices/certificates."""


class KubeadmClusterSettings(NestedSettings):
    """The cluster's settings in the section `kubeadm`, which the callback `settings` returns."""

    def __init__(self, settings: Callable[[], KubeadmSettings]) -> None:
        super().__init__(_DEFAULTS)
        self._settings = settings

    def scope_of(self, name: str) -> SettingScope | None:
        if name.startswith(("kubeadm.cluster.", "kubeadm.proxy.")) or name == "kubeadm.pod_network":
            return SettingScope.CREATION
        return SettingScope.REGISTRATION if name in _REGISTRATION else None

    def files_of(self, name: str, value: Any) -> Sequence[str]:
        """Return the volumes that must exist, and the files in the arguments. A volume for logs is created."""
        items = [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []
        found = []
        if name.endswith(".extraVolumes"):
            for each in (each for each in items if "hostPath" in each):
                if each.get("readOnly") or each.get("pathType") == "File":
                    found.append(str(each["hostPath"]).rstrip("/"))
                elif each.get("pathType") == "Directory":
                    found.append(f"{each['hostPath']}/")
        elif name.endswith(".extraArgs"):
            volumes = leaves_of(self._tree()).get((*name.split(".")[:-1], "extraVolumes"), ())
            options = ((str(each.get("name")), str(each.get("value"))) for each in items)
            found = [_on_host(path, volumes) for option in options for path in files_in_option(*option)]
        return [path for path in found if path and not self.is_generated(path)]

    def is_generated(self, path: str) -> bool:
        return bool(GENERATED.fullmatch(path))

    def own(self) -> Sequence[ClusterSetting]:
        found = self.settings_in(self._tree())
        return [each for each in found if each.name != _VERSION]  # an upgrade changes the version

    def among(self, values: Mapping[str, Any]) -> Sequence[ClusterSetting]:
        flags = (str(text).partition("=") for text in values.get("kubeadm.kubelet_args") or ())
        found = self.settings_in({**values, **{name: value for name, _, value in flags}})
        of_masters = "kubeadm.cluster.", "kubeadm.proxy."
        return [each if each.name.startswith(of_masters) else replace(each, role=None) for each in found]

    def of_master(self) -> KubeadmSettings:
        """Return this machine's settings together with the inherited ones."""
        return replace(self._settings(), **self.completed(self._tree())["kubeadm"])

    def _tree(self) -> dict[str, Any]:
        settings = self._settings()
        network = {} if settings.pod_network == "bridge" else {"pod_network": settings.pod_network}
        return {"kubeadm": {"cluster": settings.cluster, "proxy": settings.proxy, **network}}


def _on_host(path: str, volumes: Any) -> str:
    """Return the machine's path for a path in a container with these volumes."""
    mounts = {
        PurePosixPath(str(each["mountPath"])): str(each["hostPath"])
        for each in (volumes if isinstance(volumes, list) else ())
        if isinstance(each, dict) and {"mountPath", "hostPath"} <= each.keys()
    }
    inner = PurePosixPath(path)
    mount = next((each for each in (inner, *inner.parents) if each in mounts), None)
    return str(mounts[mount] / inner.relative_to(mount)) if mount else path
