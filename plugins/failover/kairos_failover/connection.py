"""Connects to the API server of this master."""

from __future__ import annotations

from kairos_core import EngineError, JobHost
from kairos_sdk.kubernetes.client import KubernetesClient

OWNER = "kairos-failover"
"""The name under which the plugin writes to Kubernetes."""

NAMESPACE = "kube-system"


def connect(host: JobHost) -> KubernetesClient:
    """Return a client of this master's API server. Raises EngineError."""
    if (kubeconfig := host.kubeconfig) is None:
        raise EngineError("Kubernetes is not ready on this master")
    return KubernetesClient(kubeconfig.get_secret_value(), OWNER)
