"""Kairos plugin that uses kube-vip to give the Kubernetes control plane an elastic (virtual) IP address."""

from importlib import import_module
from typing import Any

from kairos_core import Network, Register, hookimpl
from kairos_net_kubevip.settings import KubeVipSettings

__all__ = ["KubeVip", "KubeVipSettings", "register_network"]


@hookimpl
def register_network(register: Register[Network]) -> None:
    """Register the network plugin `kubevip`."""
    register("kubevip", _make_network, settings=KubeVipSettings, section="kubevip", feature="elastic-ip")


def _make_network(settings: KubeVipSettings) -> Any:
    return __getattr__("KubeVip")(settings)


def __getattr__(name: str) -> Any:
    """Import `KubeVip` at its first use (PEP 562), because most clusters have no elastic IP."""
    if name == "KubeVip":
        return import_module("kairos_net_kubevip.network").KubeVip
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
