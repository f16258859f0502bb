"""Finds the Secrets that pods use: the kubelet of their node can read all of them. No I/O.

Source: kubernetes.io, reference/access-authn-authz/node and reference/kubernetes-api/workload-resources/pod-v1.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

_REFERENCES = frozenset(("secret", "secretRef", "secretKeyRef", "nodePublishSecretRef", "imagePullSecrets"))
"""The fields of a pod whose `name` is that of a Secret. Volumes have a `secretName` instead."""


def secrets_of(pods: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return the Secrets that these pods refer to, each as NAMESPACE/NAME. Their kubelet can read all of them."""
    return {f"{pod['metadata']['namespace']}/{name}" for pod in pods for name in _names(pod["spec"])}


def _names(value: Any, field: str = "") -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _names(item, field)
    elif isinstance(value, dict):
        for key, item in value.items():
            if key == "secretName" or (key == "name" and field in _REFERENCES):
                yield str(item)
            else:
                yield from _names(item, key)
