"""Names the flags of k3s that describe a machine, whatever its role. Source: docs.k3s.io, cli/agent."""

from __future__ import annotations

from kairos_core import ServiceSettings
from kairos_engine_k3s.arguments import parse_arguments
from kairos_sdk.service.arguments import Argument

_FLAGS = frozenset(
    """
    container-runtime-endpoint data-dir default-runtime docker flannel-iface image-service-endpoint node-external-ip
    node-ip nonroot-devices prefer-bundled-bin resolv-conf selinux snapshotter
    """.split()  # noqa: SIM905
)

_KUBELET_OPTIONS = frozenset(
    """
    cgroup-driver cpu-manager-policy fail-cgroupv1 fail-swap-on memory-manager-policy reserved-cpus reserved-memory
    root-dir topology-manager-policy
    """.split()  # noqa: SIM905
)


def hardware_setting(flag: Argument) -> str:
    """Return the name of the hardware setting that a flag changes, or "" for any other flag."""
    if flag.name != "kubelet-arg":
        return flag.name if flag.name in _FLAGS else ""
    option = (flag.value or "").lstrip("-").partition("=")[0]
    return option if option in _KUBELET_OPTIONS else ""


def flags_of(block: ServiceSettings) -> tuple[Argument, ...]:
    """Return a section's arguments, and the flag that its variable K3S_DATA_DIR stands for."""
    variable = block.env.get("K3S_DATA_DIR")
    implied = (Argument("data-dir", variable.get_secret_value()),) if variable else ()
    return (*implied, *parse_arguments(block.args))
