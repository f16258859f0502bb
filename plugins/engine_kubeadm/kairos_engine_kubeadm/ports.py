"""The ports that Kubernetes listens on, and those that `p2p.vpn.firewall` closes."""

from collections.abc import Sequence
from pathlib import Path

from kairos_core import API_PORT, Finding, Inbound, NodePlan
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.host.listening_ports import Port, check_ports
from kairos_sdk.service.arguments import argument_value

_OURS = frozenset(("kubelet", "kube-apiserver", "etcd"))
_KUBELET_PORT = 10250


def inbound(plan: NodePlan, settings: KubeadmSettings) -> Inbound:
    """Return the ports that a firewall must allow. Source: kubernetes.io, reference/networking/ports-and-protocols."""
    api = (f"{API_PORT}/tcp",) if plan.role.is_master else ()
    control_plane = (*api, "2379-2380/tcp") if api else ()
    node_ip = argument_value(settings.kubelet_args, "node-ip")
    return Inbound(
        (*control_plane, f"{_KUBELET_PORT}/tcp"),
        (settings.pod_range, settings.service_range),
        api,
        has_custom_cni=settings.pod_network == "none",
        bindings=(("--node-ip", node_ip),) if node_ip else (),
    )


def examine_ports(root: Path, plans: Sequence[NodePlan]) -> Finding:
    """Check whether another program already uses a port that Kubernetes needs in any of the given roles."""
    ports = [Port("tcp", _KUBELET_PORT, "the kubelet")]
    if any(plan.role.is_master for plan in plans):
        ports += [Port("tcp", API_PORT, "the Kubernetes API"), Port("tcp", 2379, "etcd"), Port("tcp", 2380, "etcd")]
    return check_ports("Kubernetes ports", ports, _OURS, root)
