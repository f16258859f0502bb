"""Recognizes other programs that assign addresses to LoadBalancer Services.

Only objects that need an administrator count: a pod in kube-system, or a ClusterRoleBinding. Outside kube-system, such
a program needs a binding to write the status of all Services.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from kairos_sdk.kubernetes.cache import Query
from kairos_sdk.kubernetes.client import KubernetesClient, Object

_NAMES = re.compile("metallb|kube-vip|svclb|purelb|openelb|loxilb|cloud-controller-manager")


class Binding(NamedTuple):
    """A ClusterRoleBinding of such a program, with the namespace and name of each of its ServiceAccounts."""

    program: str
    accounts: list[tuple[str, str]]


def _program_of(pod: Object) -> str | None:
    # The name of a static pod ends with that of its node, which can be anything.
    name = pod["metadata"]["name"].removesuffix(f"-{pod.get('spec', {}).get('nodeName', '')}")
    found = _NAMES.search(name)
    return found[0] if found else None


def _binding(binding: Object) -> Binding | None:
    found = _NAMES.search(f"{binding['metadata']['name']} {binding['roleRef']['name']}")
    subjects = binding.get("subjects") or ()
    accounts = [(each["namespace"], each["name"]) for each in subjects if each["kind"] == "ServiceAccount"]
    return Binding(found[0], accounts) if found else None


SYSTEM_PODS = Query("Pod", _program_of, namespace="kube-system")
BINDINGS = Query("ClusterRoleBinding", _binding)


async def installed_program(client: KubernetesClient, bindings: Iterable[Binding]) -> str:
    """Return the program of a binding that is in use, or "". A binding outlives the namespace of its program."""
    for binding in bindings:
        for namespace, name in binding.accounts:
            if await client.get("ServiceAccount", namespace, name):
                return binding.program
    return ""
