"""Passes the memory reserve to the kubelet. It is a flag, because all nodes get the first master's config.yaml."""

from __future__ import annotations

from collections.abc import Sequence

from kairos_core import Finding
from kairos_engine_kubeadm import paths
from kairos_engine_kubeadm.kubelet_config import KubeletConfig
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.engine.kubelet_memory import KubeletOptions
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.service.installed_files import Disk


def reserve_arguments(disk: Disk, settings: KubeadmSettings, reserve: MemoryReserve) -> tuple[str, ...]:
    """Return the kubelet's flag, if this node gets a reserve. A master needs no more: its control plane is pods."""
    flag = reserve.flag(_kubelet_options(disk, settings), paths.KUBELET_KUBECONFIG, has_control_plane=False)
    return (f"--{flag}",) if flag else ()


def examine_reserve(disk: Disk, settings: KubeadmSettings, reserve: MemoryReserve) -> Sequence[Finding]:
    """Return a note if this node could have a reserve, but has none."""
    return reserve.examine(_kubelet_options(disk, settings), paths.KUBELET_KUBECONFIG)


def _kubelet_options(disk: Disk, settings: KubeadmSettings) -> KubeletOptions:
    return KubeletOptions(
        words=(f"--config={paths.KUBELET_CONFIG}", *settings.kubelet_args),
        configs=(settings.kubelet,),
        outdated=(KubeletConfig(disk, settings).drop_in_path,),  # it is about to be written from the settings
    )
