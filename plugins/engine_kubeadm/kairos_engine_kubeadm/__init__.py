"""Kairos Kubernetes engine: upstream Kubernetes, set up by kubeadm."""

from kairos_core import Engine, Register, hookimpl
from kairos_engine_kubeadm.settings import KubeadmSettings

__all__ = ["KubeadmSettings", "register_engine"]


@hookimpl
def register_engine(register: Register[Engine]) -> None:
    """Register the engine "kubeadm", configured by the section `kubeadm`."""
    register("kubeadm", _make_engine, settings=KubeadmSettings, section="kubeadm", services=("kubelet",))


def _make_engine(settings: KubeadmSettings) -> Engine:
    from kairos_engine_kubeadm.engine import KubeadmEngine  # noqa: PLC0415 - most nodes run k3s

    return KubeadmEngine(settings)
