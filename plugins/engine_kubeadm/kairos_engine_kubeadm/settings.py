"""The configuration section `kubeadm`. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from typing import Any, Literal

from kairos_core import AddressRange, Settings, setting
from kairos_sdk.service.nested_settings import dotted_keys, value_at

_RANGES = {"pods": ("podSubnet", "10.244.0.0/16"), "services": ("serviceSubnet", "10.96.0.0/12")}


class KubeadmSettings(Settings):
    """The configuration section `kubeadm`. Its keys `cluster` and `proxy` apply only at cluster creation."""

    cluster: Mapping[str, Any] = setting(
        default_factory=dict, repr=False, description="keys of kubeadm's ClusterConfiguration, merged into ours"
    )
    kubelet: Mapping[str, Any] = setting(default_factory=dict, description="keys of the KubeletConfiguration")
    proxy: Mapping[str, Any] = setting(default_factory=dict, description="keys of the KubeProxyConfiguration")
    kubelet_args: tuple[str, ...] = setting(default=(), description="more arguments for this machine's kubelet")
    pod_network: Literal["bridge", "none"] = setting(
        default="bridge", description="bridge: Kairos connects the pods; none: you install a CNI plugin"
    )
    pull_policy: Literal["Always", "IfNotPresent", "Never"] = setting(
        default="IfNotPresent", description="when kubeadm pulls the control plane's images"
    )
    patches: str = setting(default="", description="a directory with kubeadm patches for the static pods")
    ignore_preflight_errors: tuple[str, ...] = setting(
        default=(), description="kubeadm's preflight checks that only warn, such as NumCPU"
    )

    def __post_init__(self) -> None:
        if "controlPlaneEndpoint" in self.cluster:
            raise ValueError("Kairos sets cluster.controlPlaneEndpoint itself; for an elastic IP, set kubevip.eip")
        if value_at(self.cluster, "etcd", "external") is not None:
            raise ValueError("cluster.etcd.external is not supported; remove it, and each master runs its own etcd")
        for each in self.address_ranges:
            try:
                IPv4Network(each.networks)
            except ValueError:
                name = each.setting.split()[0]
                raise ValueError(f"cluster.{name} must be one IPv4 network (example: 10.244.0.0/16)") from None

    def find_mistakes(self) -> Iterator[tuple[tuple[str, ...], str]]:
        for name, values in (("cluster", self.cluster), ("kubelet", self.kubelet), ("proxy", self.proxy)):
            for key, mistake in dotted_keys(values):
                yield (name, key), mistake

    @property
    def pod_range(self) -> str:
        """The network from which each node gets a subnet for its pods."""
        return self._range("pods")

    @property
    def service_range(self) -> str:
        """The network from which Services get their addresses."""
        return self._range("services")

    @property
    def address_ranges(self) -> tuple[AddressRange, ...]:
        """The pod and Service CIDRs, which Kairos checks for overlaps with other networks."""
        return tuple(
            AddressRange(purpose=purpose, networks=self._range(purpose), setting=f"networking.{key} in kubeadm.cluster")
            for purpose, (key, _) in _RANGES.items()
        )

    @property
    def etcd_directory(self) -> str:
        """The directory in which etcd creates its `member` directory."""
        return str(value_at(self.cluster, "etcd", "local", "dataDir") or "/var/lib/etcd")

    def _range(self, purpose: str) -> str:
        key, default = _RANGES[purpose]
        return str(value_at(self.cluster, "networking", key) or default)
