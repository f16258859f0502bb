"""Kairos Kubernetes engine: upstream Kubernetes, set up by kubeadm."""

from kairos_core import Engine, Register, hookimpl
from kairos_engine_kubeadm.settings import KubeadmSettings
from kairos_sdk.engine.memory_reserve import ReserveSettings

__all__ = ["KubeadmSettings", "register_engine"]


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine "kubeadm", configured by the sections `kubeadm` and `memory_reserve`."""
    sections = {"kubeadm": KubeadmSettings, "memory_reserve": ReserveSettings}
    register("kubeadm", _make_engine, settings=sections, services=("kubelet",))


def _make_engine(settings: KubeadmSettings, reserve: ReserveSettings) -> Engine:
    from kairos_engine_kubeadm.engine import KubeadmEngine  # noqa: PLC0415 - most nodes run k3s

    return KubeadmEngine(settings, reserve)
