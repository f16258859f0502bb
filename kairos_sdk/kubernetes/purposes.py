"""Recognizes the pods that all applications depend on: those of DNS and of the ingress controller. No I/O."""

from collections.abc import Mapping
from enum import Enum

SYSTEM = "kube-system"

_CONTROLLERS = ("traefik", "ingress-nginx", "rke2-ingress-nginx", "nginx-ingress", "kubernetes-ingress", "kong")
"""The names that the charts of some ingress controllers give to their pods."""


class Purpose(Enum):
    """The job that a workload does for all applications."""

    DNS = "DNS"
    INGRESS = "the ingress controller"

    @property
    def label(self) -> str:
        """The key of the label by which its pods are recognized."""
        return "k8s-app" if self is Purpose.DNS else "app.kubernetes.io/name"


def purpose_of(namespace: str, labels: Mapping[str, str]) -> Purpose | None:
    """Return the purpose of a pod or a pod template, or None if it belongs to an ordinary application."""
    if namespace == SYSTEM and labels.get(Purpose.DNS.label) == "kube-dns":
        return Purpose.DNS
    is_controller = labels.get("app.kubernetes.io/component") != "default-backend"
    return Purpose.INGRESS if is_controller and labels.get(Purpose.INGRESS.label) in _CONTROLLERS else None
