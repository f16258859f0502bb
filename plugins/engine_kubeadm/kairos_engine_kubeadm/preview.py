"""The output of `kairos plan`: the kubelet's arguments and the engine's files, each with its reason. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from kairos_core import NodePlan, Step, StepKind
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.addons import network_manifests
from kairos_engine_kubeadm.configuration import API_ADDRESS, certificate_names
from kairos_engine_kubeadm.kubelet import arguments
from kairos_engine_kubeadm.pod_network import CNI_CONFIG
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.service.apply import WantedService
from kairos_sdk.service.definition import File

_REASONS = {
    "--config": "kubeadm writes it, from the first master's kubeadm.kubelet",
    "--config-dir": "this machine's kubeadm.kubelet, which overrides that file",
    "--kubeconfig": f"kubeadm writes it; its server {API_ADDRESS} leads to a master that is alive",
    "--bootstrap-kubeconfig": "used once, to get the kubelet's certificate",
    "--hostname-override": "the machine's name in the network",
    "--node-ip": "the address at which other nodes reach this one",
}


def steps(
    plan: NodePlan,
    settings: KubeadmSettings,
    service: WantedService,
    drop_in: File | None = None,
    *,
    reserve: Sequence[str] = (),
) -> Iterator[Step]:
    """Yield each setting that the kubeadm engine would apply on this node, for `kairos plan`."""
    for text in arguments(plan, settings, drop_in):
        reason = "kubeadm.kubelet_args" if text in settings.kubelet_args else _REASONS[text.partition("=")[0]]
        yield Step(StepKind.ARGUMENT, text, reason)
    for text in reserve:
        yield Step(StepKind.ARGUMENT, text, "keeps memory back from pods; see the setting memory_reserve.enabled")
    yield Step(StepKind.FILE, f"{paths.KUBEADM_CONFIG} 0600", _kubeadm(plan))
    if settings.pod_network == "bridge":
        carrier = "the VPN" if plan.attachment.carries_pods else "the LAN"
        yield Step(
            StepKind.FILE, f"{CNI_CONFIG} 0644", f"a bridge for pods in {settings.pod_range}, routed over {carrier}"
        )
    for files, reason in (
        (service.read_at_start, "defines the service"),
        (service.read_later, "a network's static pod"),
        (network_manifests(plan), "a network's manifest, applied to the cluster"),
    ):
        yield from (Step(StepKind.FILE, f"{file.path} {file.mode:04o}", reason) for file in files)


def _kubeadm(plan: NodePlan) -> str:
    if plan.join is not None:
        role = "master" if plan.role.is_master else "worker"
        return f"for `kubeadm join` as a {role}, at {plan.join.server}"
    return f"for `kubeadm init`; the API servers' certificates are also valid for {', '.join(certificate_names(plan))}"
