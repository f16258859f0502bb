"""Serves the Kubernetes objects that plugins use: create, read, list, watch, merge patch, delete, evict.

As in Kubernetes, names are validated, namespaces must exist, a write that names an old version conflicts, and a Service
gets its cluster IP and node ports. No controller acts on the objects, so a client may write their status directly.
ServiceAccounts get tokens, which grant nothing. Finalizers delay the deletion of everything but pods.

Source: kubernetes.io, reference/using-api/api-concepts; RFC 7386 (JSON merge patch).
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import count
from typing import Any

from kairos_testing.k3s.api import ErrorAnswer
from kairos_testing.k3s.lists import Collection
from kairos_testing.k3s.store import Store

_PATH = re.compile(
    r"/(?:api|apis/(?:apps|autoscaling|batch|policy|helm\.cattle\.io"
    r"|(?:admissionregistration|apiextensions|discovery|gateway\.networking|networking"
    r"|coordination|rbac\.authorization|storage)\.k8s\.io))/v1"
    r"(?:/namespaces/([^/]+))?"
    r"/(clusterrolebindings|configmaps|cronjobs|customresourcedefinitions|daemonsets|deployments|endpointslices|events"
    r"|gateways|httproutes|ingressclasses|ingresses|jobs|namespaces|persistentvolumeclaims|persistentvolumes|pods"
    r"|replicasets|rolebindings|secrets|serviceaccounts|services|controllerrevisions|statefulsets|storageclasses"
    r"|helmchartconfigs|helmcharts|horizontalpodautoscalers|poddisruptionbudgets"
    r"|leases|validatingadmissionpolicies|validatingadmissionpolicybindings)"
    r"(?:/([^/]+)(/eviction|/token|/status)?)?"
)
_NAMES = {"services": r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?", "namespaces": r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"}
_SUBDOMAIN = r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?"
_CLUSTER_WIDE = (
    "namespaces",
    "clusterrolebindings",
    "persistentvolumes",
    "storageclasses",
    "customresourcedefinitions",
    "ingressclasses",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
)
_BUILT_IN = ("default", "kube-system")
_CORE = (
    *("configmaps", "namespaces", "nodes", "persistentvolumeclaims", "persistentvolumes"),
    *("pods", "secrets", "serviceaccounts", "services"),
)
_GROUPS = {
    "admissionregistration.k8s.io": ("validatingadmissionpolicies", "validatingadmissionpolicybindings"),
    "apiextensions.k8s.io": ("customresourcedefinitions",),
    "apps": ("controllerrevisions", "daemonsets", "deployments", "replicasets", "statefulsets"),
    "autoscaling": ("horizontalpodautoscalers",),
    "batch": ("cronjobs", "jobs"),
    "discovery.k8s.io": ("endpointslices",),
    "gateway.networking.k8s.io": ("gateways", "httproutes"),
    "helm.cattle.io": ("helmchartconfigs", "helmcharts"),
    "k3s.cattle.io": ("addons",),
    "networking.k8s.io": ("ingressclasses", "ingresses"),
    "policy": ("poddisruptionbudgets",),
    "rbac.authorization.k8s.io": ("clusterrolebindings", "rolebindings"),
    "storage.k8s.io": ("storageclasses",),
}
_RESOURCES = {"/api/v1": _CORE, **{f"/apis/{group}/v1": names for group, names in _GROUPS.items()}}
_DISCOVERY = {
    "/apis": {"groups": [{"name": group, "versions": [{"groupVersion": f"{group}/v1"}]} for group in _GROUPS]},
    **{
        path: {"resources": [{"name": name, "verbs": ["list", "watch"]} for name in names]}
        for path, names in _RESOURCES.items()
    },
}
_ADDONS = "/apis/k3s.cattle.io/v1/addons"
_ADDON = "/apis/k3s.cattle.io/v1/namespaces/kube-system/addons/"
_DELETED = "deletionTimestamp"
_OWNER = "objectset.rio.cattle.io/owner-name"
_NEVER_PULLED = {
    "phase": "Pending",
    "podIP": "10.42.0.2",
    "containerStatuses": [{"state": {"waiting": {"reason": "ErrImageNeverPull"}}}],
}
_MAX_TOKEN_LIFETIME = 365 * 86400
"""Seconds, as if the API server had the flag --service-account-max-token-expiration."""


def answer(store: Store, method: str, target: str, body: Mapping[str, Any]) -> Any:
    """Answer a request for an object or a collection. Raises ErrorAnswer."""
    path, _, query = target.partition("?")
    if path in _DISCOVERY or path == _ADDONS or path.startswith(_ADDON):
        return _DISCOVERY.get(path) or _addons(store, path)
    match = _PATH.fullmatch(path)
    if match is None:
        raise ErrorAnswer(HTTPStatus.NOT_FOUND)
    namespace, resource, name, subresource = match.groups("")
    if not name and method != "POST":
        return collection_of(store, path).page(query)
    with store.records(read_only=method == "GET" and _has_namespaces(store)) as records:
        objects = _Objects(records)
        if subresource == "/token":
            objects.act("GET", f"serviceaccounts/{namespace}/{name}", {})
            return _token(body["spec"]["expirationSeconds"])
        if subresource == "/eviction":  # disruption budgets have no effect
            objects.act("DELETE", f"pods/{namespace}/{name}", body.get("deleteOptions", {}))
            return {"kind": "Status", "status": "Success"}
        if name:
            return objects.act(method, f"{resource}/{namespace}/{name}", body)
        return objects.create(resource, namespace, body)


def apply_object(store: Store, key: str, body: Mapping[str, Any], *, owner: str) -> None:
    """Create or patch the object RESOURCE/NAMESPACE/NAME for an AddOn, which then owns it. Raises ErrorAnswer."""
    with store.records() as records:
        _Objects(records).apply(key, _patched(dict(body), {"metadata": {"annotations": {_OWNER: owner}}}))


def delete_object(store: Store, key: str, *, owner: str) -> None:
    """Delete an object if an AddOn still owns it. A namespace is deleted with all objects in it."""
    with store.records() as records:
        _Objects(records).delete_owned(key, owner)


def _needs_only_a_sandbox(spec: Mapping[str, Any]) -> bool:
    """The fake has no images, so this is the only kind of pod whose status on a real node it knows."""
    policies = {each.get("imagePullPolicy") for each in spec.get("containers", ())}
    return bool(spec.get("nodeName")) and policies == {"Never"}


def _addons(store: Store, path: str) -> Any:
    """Return the list of the AddOns, or one of them. Raises ErrorAnswer."""
    items = {
        name: {"metadata": {"namespace": "kube-system", "name": name}, "spec": {"checksum": store.checksum(name)}}
        for name in store.addons()
    }
    if path == _ADDONS:
        return {"metadata": {}, "items": list(items.values())}
    if (name := path.removeprefix(_ADDON)) not in items:
        raise _failure(HTTPStatus.NOT_FOUND, f'addons.k3s.cattle.io "{name}" not found')
    return items[name]


def collection_of(store: Store, path: str) -> Collection:
    """Return the collection at a path. Raises ErrorAnswer."""
    match = _PATH.fullmatch(path)
    if match is None or match[3]:
        raise ErrorAnswer(HTTPStatus.NOT_FOUND)
    return Collection(store, match[2], partial(_snapshot, store, match[2]), namespace=match[1] or "")


def _snapshot(store: Store, resource: str) -> list[Any]:
    with store.records(read_only=_has_namespaces(store)) as records:
        return _Objects(records).all(resource)


def _has_namespaces(store: Store) -> bool:
    """Return False until the first request, which creates the built-in namespaces."""
    with store.records(read_only=True) as records:
        return all(f"namespaces//{name}" in records for name in _BUILT_IN)


class _Objects:
    """The Kubernetes objects of a fake cluster, keyed by RESOURCE/NAMESPACE/NAME.

    Deletions are recorded, so that they reach the other servers.
    """

    def __init__(self, records: dict[str, Any]) -> None:
        self._records = records
        for name in _BUILT_IN:
            if f"namespaces//{name}" not in records:
                self.create("namespaces", "", {"kind": "Namespace", "metadata": {"name": name}})

    def all(self, resource: str) -> list[Any]:
        return [found for key in self._records if key.startswith(f"{resource}/") and (found := self._get(key))]

    def create(self, resource: str, namespace: str, body: Mapping[str, Any]) -> Any:
        name = str(body.get("metadata", {}).get("name"))
        key = f"{resource}/{namespace}/{name}"
        if not re.fullmatch(_NAMES.get(resource, _SUBDOMAIN), name):
            raise _failure(HTTPStatus.UNPROCESSABLE_ENTITY, f"metadata.name: {name!r} is invalid")
        if resource not in _CLUSTER_WIDE and not self._get(f"namespaces//{namespace}"):
            raise _failure(HTTPStatus.NOT_FOUND, f'namespaces "{namespace}" not found')
        if self._get(key):
            raise _failure(HTTPStatus.CONFLICT, f'{resource} "{name}" already exists')
        assigned = {"uid": str(uuid.uuid4()), "namespace": namespace or None, "creationTimestamp": _now()}
        if resource == "pods" and "status" not in body and _needs_only_a_sandbox(body.get("spec", {})):
            body = {**body, "status": _NEVER_PULLED}
        return self._put(key, _patched(_patched({}, body), {"metadata": assigned}))

    def act(self, method: str, key: str, body: Mapping[str, Any]) -> Any:
        present = self._get(key)
        if present is None:
            raise _failure(HTTPStatus.NOT_FOUND, f"{key} not found")
        expected = body.get("preconditions") or body.get("metadata", {})
        if any(expected[name] != present["metadata"][name] for name in expected.keys() & {"uid", "resourceVersion"}):
            raise _failure(HTTPStatus.CONFLICT, f"{key} has been modified")
        if method == "PATCH":
            return self._put(key, _patched(present, body))
        if method == "DELETE":
            is_gone = key.startswith("pods/") and not present["metadata"].get("finalizers")
            self._put(key, None if is_gone else _patched(present, {"metadata": {_DELETED: _now()}}))
        elif method != "GET":
            raise ErrorAnswer(HTTPStatus.METHOD_NOT_ALLOWED)
        return present

    def apply(self, key: str, body: Mapping[str, Any]) -> None:
        present = self._get(key)
        if present is None:
            resource, namespace, _ = key.split("/", 2)
            self.create(resource, namespace, body)
        elif _patched(present, body) != present:
            self.act("PATCH", key, body)

    def delete_owned(self, key: str, owner: str) -> None:
        present = self._get(key)
        if present is None or present["metadata"].get("annotations", {}).get(_OWNER) != owner:
            return
        self.act("DELETE", key, {})
        resource, _, name = key.split("/", 2)
        if resource == "namespaces":
            for inside in [each for each in self._records if each.split("/")[1] == name and self._get(each)]:
                self._put(inside, None)

    def _get(self, key: str) -> Any:
        return self._records.get(key, {}).get("object")

    def _put(self, key: str, new: Any) -> Any:
        change = self._records.get(key, {}).get("change", 0) + 1
        if new is not None:
            new = _patched(new, {"metadata": {"resourceVersion": str(change)}})
            if key.startswith("services/"):
                self._allocate(new.setdefault("spec", {}))
        is_gone = new is None or (_DELETED in new["metadata"] and not _is_held(key, new))
        self._records[key] = {"change": change, "checksum": uuid.uuid4().hex, "object": None if is_gone else new}
        return new

    def _allocate(self, spec: dict[str, Any]) -> None:
        """Fill in the defaults, the cluster IP and the node ports of a Service."""
        specs = [spec, *(service["spec"] for service in self.all("services"))]
        addresses = {each.get("clusterIP") for each in specs}
        free = (str(IPv4Address("10.43.1.1") + step) for step in count())
        spec.setdefault("clusterIP", next(address for address in free if address not in addresses))
        spec.setdefault("type", "ClusterIP")
        for port in spec.get("ports", ()):
            port.setdefault("protocol", "TCP")
            port.setdefault("targetPort", port["port"])
            if spec["type"] in ("NodePort", "LoadBalancer") and "nodePort" not in port:
                taken = {other.get("nodePort") for each in specs for other in each.get("ports", ())}
                port["nodePort"] = next(number for number in count(30000) if number not in taken)


def _is_held(key: str, item: Any) -> bool:
    return key.startswith("pods/") or bool(item["metadata"].get("finalizers"))


def _now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


def _token(seconds: int) -> Any:
    """Return the response to a TokenRequest for a token with the given lifetime."""
    expires = datetime.now(UTC) + timedelta(seconds=min(seconds, _MAX_TOKEN_LIFETIME))
    return {"status": {"token": uuid.uuid4().hex, "expirationTimestamp": f"{expires:%Y-%m-%dT%H:%M:%SZ}"}}


def _patched(target: Any, patch: Any) -> Any:
    if not isinstance(patch, Mapping):
        return patch
    old = target if isinstance(target, dict) else {}
    merged = old | {key: _patched(old.get(key), value) for key, value in patch.items()}
    return {key: value for key, value in merged.items() if value is not None}


def _failure(status: HTTPStatus, message: str) -> ErrorAnswer:
    return ErrorAnswer(status, json.dumps({"kind": "Status", "message": message, "code": int(status)}))
