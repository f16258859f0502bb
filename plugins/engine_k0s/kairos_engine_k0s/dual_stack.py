"""Refuses dual stack where kube-router would exit, because Kairos gives k0s' kubelet only one address. No I/O.

k0s adds no second address to a `--node-ip` that is set (pkg/component/worker/kubelet.go of k0sproject/k0s), and
kube-router needs one of each family on its Node (pkg/utils/node.go of cloudnativelabs/kube-router).
"""

from __future__ import annotations

from kairos_core import EngineError, NodePlan
from kairos_engine_k0s.arguments import is_on, kubelet_value
from kairos_engine_k0s.launch import Launch


def check_node_addresses(launch: Launch, plan: NodePlan) -> None:
    """Raise EngineError if kube-router needs two addresses of this node, and the kubelet gets one.

    A worker follows the masters, since its own `k0s.config` may be incomplete.
    """
    needs_both = launch.spec.needs_both_families if launch.is_controller else bool(plan.pod_ranges)
    address = kubelet_value(launch.arguments, "node-ip")
    has_cloud_provider = is_on(launch.arguments, "enable-cloud-provider")  # which sets the Node's addresses
    if needs_both and launch.runs_pods and address and "," not in address and not has_cloud_provider:
        raise EngineError(
            f"the cluster has dual stack, so kube-router needs an IPv4 and an IPv6 address of this node, but k0s gets "
            f"only {address}. Add --kubelet-extra-args=--node-ip=IPV4,IPV6 to this machine's "
            f"{launch.definition.block}.args, or create the cluster without spec.network.dualStack."
        )
