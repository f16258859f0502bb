"""The checks of `kairos doctor`. Source: kubernetes.io, setup/production-environment/tools/kubeadm/install-kubeadm."""

from __future__ import annotations

import platform
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from kairos_core import Finding, NodePlan, Severity, keep_old_names
from kairos_engine_kubeadm.containerd import examine_config, read_config
from kairos_engine_kubeadm.pod_network import CNI_PLUGINS
from kairos_engine_kubeadm.ports import examine_ports
from kairos_engine_kubeadm.programs import PROGRAMS, find
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.engine.kernel_checks import check_kernel

_RUNTIME_SOCKETS = ("run/containerd/containerd.sock", "run/crio/crio.sock", "run/cri-dockerd.sock")
_CNI_DIRECTORIES = ("opt/cni/bin", "usr/lib/cni", "usr/libexec/cni")
_NFTABLES_KERNEL = (5, 13)


def examine(root: Path, settings: KubeadmSettings, plans: Sequence[NodePlan]) -> Iterator[Finding]:
    """Check this machine against kubeadm's requirements, and yield one finding for each requirement."""
    yield _programs(root)
    yield _runtime(root)
    plugins_in = ""
    if settings.pod_network == "bridge":
        plugins_in = _cni_directory(root)
        yield _cni_plugins(plugins_in)
    yield from examine_config(root, read_config(root), settings, plugins_in)
    yield from check_kernel(root, {})
    yield from _host(root, settings)
    yield examine_ports(root, plans)


def _programs(root: Path) -> Finding:
    if missing := [name for name in PROGRAMS if find(name, root) is None]:
        remedy = f"install {', '.join(PROGRAMS[name] for name in missing)}"
        return Finding("kubeadm", Severity.WRONG, f"not installed: {', '.join(missing)}", remedy)
    return Finding("kubeadm", Severity.OK, f"installed: {', '.join(PROGRAMS)}")


def _runtime(root: Path) -> Finding:
    for name in _RUNTIME_SOCKETS:
        try:
            if (root / name).is_socket():
                return Finding("container runtime", Severity.OK, f"its socket is /{name}")
        except PermissionError:
            return Finding(
                "container runtime",
                Severity.NOTE,
                f"only root can check the container runtime's socket /{name}",
                "run this as root",
            )
    remedy = "install containerd, and run: systemctl enable --now containerd"
    return Finding("container runtime", Severity.WRONG, "neither containerd nor CRI-O is running", remedy)


def _cni_directory(root: Path) -> str:
    complete = (each for each in _CNI_DIRECTORIES if all((root / each / name).exists() for name in CNI_PLUGINS))
    return next((f"/{each}" for each in complete), "")


def _cni_plugins(directory: str) -> Finding:
    if directory:
        return Finding("CNI plugins", Severity.OK, f"installed in {directory}")
    message = f"/{_CNI_DIRECTORIES[0]} must have {', '.join(CNI_PLUGINS)}"
    return Finding("CNI plugins", Severity.WRONG, message, "install the package kubernetes-cni")


def _host(root: Path, settings: KubeadmSettings) -> Iterator[Finding]:
    swaps = root / "proc/swaps"
    if swaps.exists() and len(swaps.read_text().splitlines()) > 1 and settings.kubelet.get("failSwapOn", True):
        remedy = "run swapoff -a, and remove the swap from /etc/fstab"
        yield Finding("swap", Severity.WRONG, "swap is on, and the kubelet refuses to start with swap", remedy)
    kernel = tuple(map(int, re.findall(r"\d+", platform.release())[:2]))
    if kernel < _NFTABLES_KERNEL and settings.proxy.get("mode", "nftables") == "nftables":
        message = f"kube-proxy's nftables mode needs Linux 5.13 or later, and this is {platform.release()}"
        remedy = "upgrade the kernel, or set kubeadm.proxy.mode to iptables before the cluster is created"
        yield Finding("kube-proxy", Severity.WRONG, message, remedy)


keep_old_names(__name__)
