"""Searches a cluster for an object that neither k3s nor Kairos has made. Whatever is not recognized is the user's.

Source: k3s-io/k3s, pkg/util/client.go; kubernetes.io, reference/using-api/server-side-apply.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from urllib.parse import urlencode

from kairos_core.errors import EngineError
from kairos_core.interfaces.add_ons import AddOns
from kairos_core.kubernetes.api_requests import NAMES
from kairos_core.kubernetes.objects import JSON, MANAGED_BY, PAGE_SIZE, ClusterObjects, Object

_SYSTEM = "kube-system"
_BUILT_IN_NAMESPACES = ("default", "kube-node-lease", "kube-public", _SYSTEM)

_METRICS = "metrics.k8s.io"
"""This group stores nothing, and fails while its pod is down."""

_ADDONS = "addons"
"""k3s deploys the user's manifests under the same field manager as its own, but lists each file as an Addon."""

_IGNORED = ("events", "leases", "nodes")
_VOLUMES = ("persistentvolumeclaims", "persistentvolumes")

_KAIROS = re.compile(r"kairos(-.+)?")
_KUBERNETES = re.compile(
    r"(k3s(-[a-z-]+)?|deploy|helm-controller)(@.+)?"
    r"|api-priority-and-fairness-config-.+|clusterrole-aggregation-controller|kube-(apiserver|controller-manager)"
)
"""The field managers of the programs in k3s."""


class UserObjects(ClusterObjects):
    """Reads the metadata of all objects, of every kind that the API server stores."""

    async def find(self, add_ons: Callable[[], Awaitable[AddOns]]) -> str:
        """Return an object of the user as RESOURCE/NAME, or "" if there is none.

        `add_ons` is `Engine.add_ons`. It is asked last, because a new cluster may still be installing them.
        Raises EngineError if any list cannot be read, or if the answer depends on add-ons that are unknown.
        """
        doubtful = []
        async for resource, metadata in self.scan():
            if resource == _ADDONS or _release_of(metadata):
                doubtful.append((resource, metadata))
            elif is_users(resource, metadata, AddOns()):
                return f"{resource}/{metadata['name']}"
        own = await add_ons() if doubtful else AddOns()
        for resource, metadata in doubtful:
            if is_users(resource, metadata, own):
                return f"{resource}/{metadata['name']}"
        return ""

    async def scan(self) -> AsyncIterator[tuple[str, Object]]:
        """Yield the resource and the metadata of each object that could be the user's. Raises EngineError."""
        async for path in self._collections():
            async for metadata in self._metadata(path):
                yield path.rpartition("/")[2], metadata

    async def _collections(self) -> AsyncIterator[str]:
        groups = [each for each in (await self._read("/apis"))["groups"] if each["name"] != _METRICS]
        versions = [f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"]]
        for path in ("/api/v1", *versions):
            for resource in (await self._read(path))["resources"]:
                is_stored = {"list", "watch"} <= set(resource["verbs"])
                if is_stored and "/" not in resource["name"] and resource["name"] not in _IGNORED:
                    yield f"{path}/{resource['name']}"

    async def _metadata(self, path: str) -> AsyncIterator[Object]:
        position = ""
        while True:
            page = await self._read(f"{path}?{urlencode({'limit': PAGE_SIZE, 'continue': position})}", NAMES)
            for item in page["items"] or ():
                yield item["metadata"]
            if not (position := page["metadata"].get("continue")):
                return

    async def _read(self, path: str, accept: str = JSON) -> Object:
        answer = await self._request("GET", path, accept=accept)
        if answer is None:
            raise EngineError(f"the API server does not serve {path}")
        return answer


def is_users(resource: str, metadata: Object, own: AddOns) -> bool:
    """Return True unless an object's metadata shows that only k3s and Kairos have written it."""
    if resource in _VOLUMES:
        return True
    if resource == _ADDONS:
        return metadata["name"] not in own.manifests
    if owners := metadata.get("ownerReferences"):  # the owner decides, but a static pod has only its Node
        is_static_pod = resource == "pods" and any(each["kind"] == "Node" for each in owners)
        return is_static_pod and metadata["namespace"] != _SYSTEM
    entries = metadata.get("managedFields") or ()
    managers = {each.get("manager", "") for each in entries if each.get("subresource") != "status"}
    if not managers:
        return not _is_known_without_managers(resource, metadata)
    if _release_of(metadata) in own.releases:
        managers = {each for each in managers if each.lower() != "helm"}
    return not all(_KAIROS.fullmatch(each) or _KUBERNETES.fullmatch(each) for each in managers)


def _is_known_without_managers(resource: str, metadata: Object) -> bool:
    """Kubernetes records no manager for an object that has only a name, such as a controller's ServiceAccount."""
    name = metadata["name"]
    is_system = metadata.get("namespace") == _SYSTEM
    if resource == "serviceaccounts" and (is_system or name == "default"):
        return True
    if resource == "namespaces" and name in _BUILT_IN_NAMESPACES:
        return True
    labels: dict[str, str] = metadata.get("labels") or {}
    owner = labels.get(MANAGED_BY, str(name) if is_system else "")
    return _KAIROS.fullmatch(owner) is not None


def _release_of(metadata: Object) -> tuple[str, str] | None:
    """Return the namespace and the name of the Helm release that an object belongs to, or that a Secret stores."""
    labels = metadata.get("labels") or {}
    annotations = metadata.get("annotations") or {}
    if labels.get("owner") == "helm":
        return metadata.get("namespace", ""), labels.get("name", "")
    if name := annotations.get("meta.helm.sh/release-name"):
        return annotations.get("meta.helm.sh/release-namespace", ""), name
    return None
