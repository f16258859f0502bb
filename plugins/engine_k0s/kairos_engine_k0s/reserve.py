"""Passes the memory reserve to k0s' kubelet. It is a flag, because one worker profile serves machines of all sizes.

Source: docs.k0sproject.io, worker-node-config, and k0sproject/k0s, pkg/component/worker/config/loader.go.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from kairos_core import EngineError, Finding
from kairos_engine_k0s.arguments import KUBELET, is_on
from kairos_engine_k0s.launch import CONFIG, KUBELET_CONFIG, Launch, parsed_yaml
from kairos_sdk.engine.kubelet_memory import KubeletOptions
from kairos_sdk.engine.memory_reserve import MemoryReserve
from kairos_sdk.service.arguments import argument_value
from kairos_sdk.service.installed_files import Disk
from kairos_sdk.service.nested_settings import value_at


def with_reserve(launch: Launch, reserve: MemoryReserve, kubelet: KubeletOptions) -> Launch:
    """Add the reserve to the kubelet's arguments, if this node gets one. Blocks."""
    if not _takes_reserve(launch):
        return launch
    flag = reserve.flag(kubelet, kubelet_kubeconfig(launch), has_control_plane=launch.is_controller)
    if flag is None:
        return launch
    arguments = (f"{text} --{flag}" if text.startswith(f"--{KUBELET}=") else text for text in launch.arguments)
    return replace(launch, arguments=tuple(arguments))


def examine_reserve(launch: Launch, reserve: MemoryReserve, kubelet: KubeletOptions) -> Sequence[Finding]:
    """Return a note if this node could have a reserve, but has none. Blocks."""
    return reserve.examine(kubelet, kubelet_kubeconfig(launch)) if _takes_reserve(launch) else ()


def kubelet_options(disk: Disk, launch: Launch, config: object) -> KubeletOptions:
    """Return what the kubelet gets from k0s' arguments and from its worker profile. Blocks.

    `config` is a worker's `k0s.config`, which may lack a profile that the controllers have.
    """
    if launch.is_controller:
        file = launch.configuration
        config = parsed_yaml(
            file.content if file else _read(disk, argument_value(launch.arguments, "config") or CONFIG)
        )
    name = argument_value(launch.arguments, "profile") or "default"
    profiles = value_at(config, "spec", "workerProfiles")
    configs = [
        value_at(profile, "values")
        for profile in (profiles if isinstance(profiles, list | tuple) else ())
        if value_at(profile, "name") == name
    ]
    if not launch.is_controller or is_on(launch.arguments, "enable-dynamic-config"):
        cached = value_at(parsed_yaml(cached_profile(disk, launch)), "data", "kubeletConfiguration")
        configs.append(parsed_yaml(str(cached)))
    return KubeletOptions(words=(argument_value(launch.arguments, KUBELET) or "").split(), configs=configs)


def cached_profile(disk: Disk, launch: Launch) -> str:
    """Return the text of the worker profile that k0s fetched from the cluster at its last start, or "". Blocks."""
    return _read(disk, f"{launch.data_directory}/worker-profile.yaml")


def kubelet_kubeconfig(launch: Launch) -> str:
    return f"{launch.data_directory}/{KUBELET_CONFIG}"


def _takes_reserve(launch: Launch) -> bool:
    return launch.runs_pods and not launch.replaces_args


def _read(disk: Disk, name: str) -> str:
    try:
        return disk.read(name) or ""
    except EngineError:  # a preview may run without root
        return ""
