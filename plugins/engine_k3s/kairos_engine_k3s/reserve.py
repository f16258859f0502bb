"""Passes the memory reserve to k3s' kubelet.

It is a flag, because only k3s 1.32 and later read the kubelet's drop-in files. Source: docs.k3s.io,
installation/configuration, and k3s-io/k3s, pkg/daemons/agent/agent.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kairos_core import Finding, ServiceSettings
from kairos_engine_k3s.launch import Launch
from kairos_sdk.engine.kubelet_memory import KubeletOptions
from kairos_sdk.engine.memory_reserve import MemoryReserve


def with_reserve(launch: Launch, block: ServiceSettings, reserve: MemoryReserve) -> Launch:
    """Add the reserve to k3s' arguments, if this node gets one. Blocks."""
    if not _takes_reserve(launch, block):
        return launch
    flag = reserve.flag(_kubelet_options(launch), kubelet_kubeconfig(launch), has_control_plane=launch.is_server)
    return replace(launch, arguments=(*launch.arguments, f"--kubelet-arg={flag}")) if flag else launch


def examine_reserve(launch: Launch, block: ServiceSettings, reserve: MemoryReserve) -> Sequence[Finding]:
    """Return a note if this node could have a reserve, but has none. Blocks."""
    if not _takes_reserve(launch, block):
        return ()
    return reserve.examine(_kubelet_options(launch), kubelet_kubeconfig(launch))


def kubelet_kubeconfig(launch: Launch) -> str:
    return f"{launch.data_directory}/agent/kubelet.kubeconfig"


def _takes_reserve(launch: Launch, block: ServiceSettings) -> bool:
    return launch.runs_node and not block.replace_args


def _kubelet_options(launch: Launch) -> KubeletOptions:
    """Return what the kubelet gets from k3s' arguments, configuration files and directory of drop-in files."""
    drop_ins = f"--config-dir={launch.data_directory}/agent/etc/kubelet.conf.d"
    given = [text.partition("=")[2] for text in launch.effective if text.startswith("--kubelet-arg=")]
    # k3s also accepts a flag's value as the next --kubelet-arg, but only for these two.
    words = [f"--{text.lstrip('-')}" for text in given]
    for number, word in enumerate(words[:-1]):
        if word in ("--config", "--config-dir"):
            words[number + 1] = given[number + 1]
    return KubeletOptions(words=(drop_ins, *words))
