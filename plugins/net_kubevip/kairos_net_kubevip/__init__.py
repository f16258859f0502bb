"""Kairos plugin that uses kube-vip to give the Kubernetes control plane an elastic (virtual) IP address."""

from kairos_core import Network, Register, hookimpl
from kairos_net_kubevip.network import KubeVip
from kairos_net_kubevip.settings import KubeVipSettings

__all__ = ["KubeVip", "KubeVipSettings", "register_network"]


@hookimpl
def register_network(register: Register[Network]) -> None:
    """Register the network plugin `kubevip`."""
    register("kubevip", KubeVip, settings=KubeVipSettings, section="kubevip", feature="elastic-ip")
