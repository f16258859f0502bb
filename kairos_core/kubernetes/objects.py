"""Lists, applies and deletes the Kubernetes objects that a plugin owns, without touching other objects.

A label identifies the owner. Each write includes the resource version that was read, so the API server rejects it if
the object has changed since.

Source: kubernetes.io, reference/using-api/api-concepts; RFC 7386 (JSON merge patch).
"""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlencode

from kairos_core.errors import ApiServerUnavailableError, EngineError, WriteConflictError
from kairos_core.kubernetes.api_requests import NAMES, AnswerTooLargeError, request_server, silence
from kairos_core.kubernetes.credentials import Credentials, parse_kubeconfig

type Object = Mapping[str, Any]

MANAGED_BY = "app.kubernetes.io/managed-by"

KINDS = {
    "ClusterRoleBinding": ("rbac.authorization.k8s.io/v1", "clusterrolebindings"),
    "ConfigMap": ("v1", "configmaps"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Namespace": ("v1", "namespaces"),
    "Node": ("v1", "nodes"),
    "PersistentVolume": ("v1", "persistentvolumes"),
    "Pod": ("v1", "pods"),
    "RoleBinding": ("rbac.authorization.k8s.io/v1", "rolebindings"),
    "Service": ("v1", "services"),
    "ServiceAccount": ("v1", "serviceaccounts"),
}
"""The API version of each kind that `path_of` knows by name, and the name of its resource in paths."""

JSON = "application/json"

PAGE_SIZE = 500
"""Objects in one page of a list. In one answer, the Nodes of a large cluster could exceed its size limit."""

MAX_PAGES = 400
"""Pages of a list. Bounds the memory and the time if a server never ends it."""

MAX_REFUSAL = 300
"""Maximum length of the API server's message in an error."""


class ClusterObjects:
    """A Kubernetes API client that applies and deletes only objects labelled with its `owner`. Raises EngineError."""

    def __init__(self, kubeconfig: str | Credentials, owner: str) -> None:
        try:
            self._credentials = parse_kubeconfig(kubeconfig) if isinstance(kubeconfig, str) else kubeconfig
        except ValueError as error:
            raise EngineError(f"cannot use the kubeconfig of this master: {error}. See: kairos doctor") from None
        self._owner = owner

    @property
    def field_manager(self) -> str:
        """The owner's name, which this client's writes have in `managedFields`."""
        return self._owner

    async def list(self, kind: str, selector: str = "", *, only_metadata: bool = False) -> Sequence[Object]:
        """Return the objects of a kind in all namespaces that match a label selector."""
        query = {"labelSelector": selector, "limit": str(PAGE_SIZE)}
        objects = []
        for _ in range(MAX_PAGES):
            path = f"{path_of(kind)}?{urlencode(query)}"
            page = await self._request("GET", path, accept=NAMES if only_metadata else JSON)
            if page is None:
                raise EngineError(f"the cluster has no {kind} at {path_of(kind)}")
            objects += [{**item, "kind": kind} for item in page.get("items") or ()]
            if not (position := (page.get("metadata") or {}).get("continue")):
                return objects
            query["continue"] = position
        raise EngineError(f"the cluster has too many objects of the kind {kind}: the list exceeds {MAX_PAGES} pages")

    async def owned(self, kind: str) -> Sequence[Object]:
        """Return the Kubernetes objects of a kind that have this owner's label."""
        return await self.list(kind, f"{MANAGED_BY}={self._owner}")

    async def get(self, kind: str, namespace: str, name: str) -> Object | None:
        """Return a Kubernetes object, or None if it does not exist. To get a Namespace, pass an empty namespace."""
        return await self._request("GET", path_of(kind, namespace, name))

    async def apply(self, wanted: Object) -> bool:
        """Create or update a Kubernetes object. If another owner manages the object, change nothing and return False.

        An update changes only the given fields.

        Lists are replaced as a whole. A key with the value None is removed.
        """
        kind = kind_of(wanted)
        metadata = dict(wanted["metadata"])
        namespace = metadata.get("namespace", "")
        name = metadata["name"]
        metadata["labels"] = {**metadata.get("labels", {}), MANAGED_BY: self._owner}
        body = {**wanted, "apiVersion": resource_of(kind)[0], "metadata": metadata}
        present = await self.get(kind, namespace, name)
        if present is None:
            await self._request("POST", path_of(kind, namespace), _without_none(body))
        elif not self._owns(present):
            return False
        elif not has_fields(present, body):
            metadata["resourceVersion"] = present["metadata"]["resourceVersion"]
            await self._request("PATCH", path_of(kind, namespace, name), body)
        return True

    async def amend(self, present: Object, fields: Object) -> None:
        """Patch a Kubernetes object, even if another owner manages it.

        `present` is the object as `get` returned it. The patch fails if the object has changed since then.
        """
        metadata = present["metadata"]
        path = path_of(kind_of(present), metadata.get("namespace", ""), metadata["name"])
        unchanged = {**fields.get("metadata", {}), "resourceVersion": metadata["resourceVersion"]}
        await self._request("PATCH", path, {**fields, "metadata": unchanged})

    async def delete(self, kind: str, namespace: str, name: str) -> bool:
        """Delete an object; return False, and change nothing, if it is missing or has another owner."""
        present = await self.get(kind, namespace, name)
        if present is None or not self._owns(present):
            return False
        unchanged = {key: present["metadata"][key] for key in ("uid", "resourceVersion")}
        await self._request("DELETE", path_of(kind, namespace, name), {"preconditions": unchanged})
        return True

    async def request_token(self, namespace: str, name: str, seconds: int) -> tuple[str, str]:
        """Return a new ServiceAccount token and its expiry time (RFC 3339). The server may shorten `seconds`."""
        body = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "spec": {"expirationSeconds": seconds},
        }
        match await self._request("POST", f"{path_of('ServiceAccount', namespace, name)}/token", body):
            case {"status": {"token": str(token), "expirationTimestamp": str(expires)}}:
                return token, expires
        raise EngineError(f"the API server has returned no token for the ServiceAccount {namespace}/{name}")

    def _owns(self, present: Object) -> bool:
        return bool(present["metadata"].get("labels", {}).get(MANAGED_BY) == self._owner)

    async def _request(self, method: str, path: str, body: Object | None = None, accept: str = JSON) -> Object | None:
        """Return the API server's response, or None if the object to read or delete does not exist.

        If the answer has not arrived whole, the error's `__cause__` says why.
        """
        query = path.partition("?")[2]
        is_one_object = not query or "limit=1" in query.split("&")
        media = "application/merge-patch+json" if method == "PATCH" else JSON
        headers = {"Accept": accept, "Content-Type": media, "User-Agent": self._owner}  # names the field manager
        content = "" if body is None else json.dumps(body)
        try:
            status, text = await request_server(self._credentials, f"{method} {path}", headers, content, is_one_object)
        except ssl.SSLCertVerificationError as error:
            raise EngineError(silence(error)) from None
        except AnswerTooLargeError as error:
            raise EngineError(f"cannot {method} {path.partition('?')[0]}: {error}") from error
        except OSError as error:
            raise ApiServerUnavailableError(silence(error)) from error
        if status == HTTPStatus.NOT_FOUND and method in ("GET", "DELETE"):
            return None
        answer = _parse(text)
        if answer is None or status >= HTTPStatus.MULTIPLE_CHOICES:
            why = str((answer or {}).get("message", "the response is not a JSON object"))[:MAX_REFUSAL]
            raise _error_of(status)(f"the API server answers {method} {path} with status {status}: {why}")
        return answer


def _error_of(status: int) -> type[EngineError]:
    if status == HTTPStatus.CONFLICT:
        return WriteConflictError
    is_temporary = status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS
    return ApiServerUnavailableError if is_temporary else EngineError


def path_of(kind: str, namespace: str = "", name: str = "") -> str:
    """Return the API path of a Kubernetes object. Without a name, return the path of its collection."""
    version, resource = resource_of(kind)
    parts = (*(("namespaces", namespace) if namespace else ()), resource, *((name,) if name else ()))
    return "/".join(("/apis" if "/" in version else "/api", version, *(quote(part, safe="") for part in parts)))


def kind_of(item: Object) -> str:
    """Return an object's kind as `path_of` takes it: "Pod", or "apps/v1/Deployment"."""
    return str(item["kind"] if item["kind"] in KINDS else f"{item.get('apiVersion', 'v1')}/{item['kind']}")


def resource_of(kind: str) -> tuple[str, str]:
    """Return the API version of a kind, and its name in paths, which is the English plural."""
    version, _, name = kind.lower().rpartition("/")
    return KINDS.get(kind) or (version or "v1", re.sub(r"(?<![aeiou])ys$", "ies", re.sub("s$", "se", name) + "s"))


def has_fields(present: Any, wanted: Any) -> bool:
    """Return True if an object has all the wanted fields. Fields that the API server has added are ignored."""
    if isinstance(wanted, Mapping):
        return isinstance(present, Mapping) and all(has_fields(present.get(key), wanted[key]) for key in wanted)
    if isinstance(wanted, list):
        items = present or []  # the server writes an empty list as null
        return len(items) == len(wanted) and all(map(has_fields, items, wanted, strict=True))
    return bool(present == wanted)


def _without_none(value: Any) -> Any:
    """Drop the keys that a patch would remove. In a new object, the API server takes null in a map for ""."""
    if isinstance(value, Mapping):
        return {key: _without_none(each) for key, each in value.items() if each is not None}
    return value


def _parse(text: str) -> Object | None:
    try:
        document = json.loads(text)
    except ValueError, RecursionError:
        return None
    return document if isinstance(document, dict) else None
