"""Creates, lists and deletes the ServiceAccounts and role bindings that give users access to Kubernetes.

A token stops working when its ServiceAccount is deleted, whereas a client certificate cannot be revoked. But the API
server caches a valid token for 10 seconds. So each token gets a ServiceAccount with a new name: otherwise a user's old
token would briefly have the role of the new token.

Source: kubernetes.io, reference/access-authn-authz/rbac; k8s.io/kubernetes, pkg/kubeapiserver/options/authentication.go
and pkg/apis/authentication/validation.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from kairos_core import ConfigError, ControlError
from kairos_sdk.kubernetes.client import KubernetesClient

NAMESPACE = OWNER = "kairos-access"
"""The namespace of the ServiceAccounts, and the value of the label `app.kubernetes.io/managed-by` on all objects."""

USER_LABEL = "kairos.io/user"
EXPIRY_ANNOTATION = "kairos.io/expires"

MIN_TTL = 600
"""The shortest lifetime of a token, in seconds. Kubernetes rejects a shorter one."""

MAX_TTL = 3650 * 86400
"""The longest lifetime of a token, in seconds: ten years."""

_BINDING_KINDS = ("ClusterRoleBinding", "RoleBinding")
_RBAC = "rbac.authorization.k8s.io"
_USER_NAME = re.compile(r"(?=.{1,50}$)[a-z0-9]+([-.][a-z0-9]+)*")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessRequest:
    """The access that an administrator wants to give a user. Raises ConfigError if a value is invalid.

    `ttl` is in seconds. Without `namespaces`, the role applies to the whole cluster.
    """

    user: str
    role: str
    ttl: float
    namespaces: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not _USER_NAME.fullmatch(self.user):
            raise ConfigError(
                f"{self.user[:60]!a} is not a valid user name. Use up to 50 lowercase letters and digits, with single "
                "dots or hyphens between them (example: alice.smith)."
            )
        if not MIN_TTL <= self.ttl <= MAX_TTL:
            raise ConfigError("--ttl must be between 10m and 3650d.")
        for namespace in self.namespaces:
            if self.role != "view" and namespace in (NAMESPACE, "kube-system"):
                raise ConfigError(
                    f"the role {self.role} in the namespace {namespace} would let {self.user} act as an administrator. "
                    "Choose another namespace, or use --role admin without --namespace."
                )


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The access that a user has to Kubernetes. `expires` is a UTC time in the format of RFC 3339.

    `role` and `expires` are empty if the user's ServiceAccount has no role binding.
    """

    user: str
    role: str
    namespaces: tuple[str, ...]
    expires: str
    service_account: str


class Accounts:
    """Manages the ServiceAccounts of users with the admin kubeconfig. Methods raise EngineError if a request fails."""

    def __init__(self, kubeconfig: str) -> None:
        self._cluster = KubernetesClient(kubeconfig, OWNER)

    async def create(self, request: AccessRequest) -> tuple[Access, str]:
        """Give a user a new ServiceAccount and role. Return the access and the token, which is secret.

        Raises ControlError if a requested namespace does not exist.
        """
        for namespace in request.namespaces:
            if not namespace or await self._cluster.get("Namespace", "", namespace) is None:
                raise ControlError(f"the namespace {namespace!a} does not exist. See: kubectl get namespaces")
        name = f"{request.user}-{secrets.token_hex(4)}"
        labels = {USER_LABEL: request.user}
        await self._cluster.apply({"kind": "Namespace", "metadata": {"name": NAMESPACE}})
        metadata = {"namespace": NAMESPACE, "name": name, "labels": labels}
        await self._cluster.apply({"kind": "ServiceAccount", "metadata": metadata})
        token, expires = await self._cluster.request_token(NAMESPACE, name, int(request.ttl))
        access = Access(
            user=request.user, role=request.role, namespaces=request.namespaces, expires=expires, service_account=name
        )
        for namespace in request.namespaces or ("",):
            await self._cluster.apply(_binding(access, namespace))
        return access, token

    async def list(self) -> Sequence[Access]:
        """Return the access of all users, sorted by user name. Expired access is included."""
        bindings = [each for kind in _BINDING_KINDS for each in await self._cluster.owned(kind)]
        accounts = [each["metadata"] for each in await self._owned("ServiceAccount")]
        return sorted((_access(each, bindings) for each in accounts), key=lambda each: (each.user, each.expires))

    async def revoke(self, user: str, *, keep: str = "") -> bool:
        """Delete a user's role bindings and ServiceAccounts, except the ServiceAccount `keep` and its bindings.

        Return True if an object was deleted. Bindings are deleted first, because that takes effect immediately.
        """
        deleted = False
        for kind in (*_BINDING_KINDS, "ServiceAccount"):
            for metadata in (each["metadata"] for each in await self._owned(kind)):
                if metadata["labels"][USER_LABEL] == user and metadata["name"] not in (keep, _binding_name(keep)):
                    deleted |= await self._cluster.delete(kind, metadata.get("namespace", ""), metadata["name"])
        return deleted

    async def _owned(self, kind: str) -> Sequence[Mapping[str, Any]]:
        found = [each for each in await self._cluster.owned(kind) if USER_LABEL in each["metadata"]["labels"]]
        # A user who may edit a namespace can create ServiceAccounts with the same labels there.
        return [each for each in found if kind != "ServiceAccount" or each["metadata"]["namespace"] == NAMESPACE]


def _binding_name(service_account: str) -> str:
    return f"{OWNER}-{service_account}"


def _binding(access: Access, namespace: str) -> dict[str, Any]:
    """Return the RoleBinding for a namespace, or the ClusterRoleBinding if `namespace` is empty."""
    # The ClusterRole `admin` is meant for one namespace: it cannot even list nodes.
    role = "cluster-admin" if access.role == "admin" and not namespace else access.role
    return {
        "kind": "RoleBinding" if namespace else "ClusterRoleBinding",
        "metadata": {
            **({"namespace": namespace} if namespace else {}),
            "name": _binding_name(access.service_account),
            "labels": {USER_LABEL: access.user},
            "annotations": {EXPIRY_ANNOTATION: access.expires},
        },
        "roleRef": {"apiGroup": _RBAC, "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "ServiceAccount", "namespace": NAMESPACE, "name": access.service_account}],
    }


def _access(account: Mapping[str, Any], bindings: Sequence[Mapping[str, Any]]) -> Access:
    """Return the access of a ServiceAccount, given its metadata and the role bindings of all users."""
    own = [each for each in bindings if each["metadata"]["name"] == _binding_name(account["name"])]
    return Access(
        user=account["labels"][USER_LABEL],
        role=own[0]["roleRef"]["name"].removeprefix("cluster-") if own else "",
        namespaces=tuple(each["metadata"]["namespace"] for each in own if each["kind"] == "RoleBinding"),
        expires=own[0]["metadata"].get("annotations", {}).get(EXPIRY_ANNOTATION, "") if own else "",
        service_account=account["name"],
    )
