"""Builds the Kubernetes objects for shared Services. No I/O.

Source: kubernetes.io, concepts/services-networking/service (services without selectors) and endpoint-slices.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from kairos_shares.catalogue import Share

type Object = Mapping[str, Any]

OWNER = "kairos-shares"

_SLICE_MANAGER = "endpointslice.kubernetes.io/managed-by"


class Key(NamedTuple):
    """Identifies a Kubernetes object by kind, namespace and name."""

    kind: str
    namespace: str
    name: str

    @classmethod
    def of(cls, found: Object) -> Key:
        return cls(found["kind"], found["metadata"].get("namespace", ""), found["metadata"]["name"])

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}" if self.namespace else f"{self.kind} {self.name}"


def is_ours(found: Object) -> bool:
    """Return True if this plugin created a Kubernetes object. Checking only the owner label is not enough.

    Kubernetes copies the labels of a Service to the EndpointSlices that it creates for the Service's pods.
    """
    return bool(found["kind"] != "EndpointSlice" or found["metadata"]["labels"].get(_SLICE_MANAGER) == OWNER)


def node_port_service(service: Object) -> Object:
    """Return a NodePort Service that selects the same pods as `service`, which is left unchanged.

    The name includes a hash of the selector: a merge patch would add a new selector to the old one.
    """
    metadata = service["metadata"]
    spec = service["spec"]
    digest = hashlib.sha256(json.dumps([metadata["name"], spec["selector"]], sort_keys=True).encode()).hexdigest()
    fields = ("name", "protocol", "port", "targetPort")
    return {
        "kind": "Service",
        "metadata": {
            "namespace": metadata["namespace"],
            "name": f"{metadata['name'][:48]}-share-{digest[:8]}",
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Service", "name": metadata["name"], "uid": metadata["uid"]}
            ],
        },
        "spec": {
            "type": "NodePort",
            "selector": spec["selector"],
            "ports": [{field: port[field] for field in fields if field in port} for port in spec["ports"]],
        },
    }


def namespace(share: Share) -> Object:
    """Return the Namespace for another cluster's Services. Pods reach such a Service as SERVICE.CLUSTER."""
    return {"kind": "Namespace", "metadata": {"name": share.cluster}}


def imported_service(share: Share) -> Object:
    """Return a local Service that represents another cluster's Service. The local Service has no selector."""
    ports = [{"name": each.name or None, "protocol": each.protocol, "port": each.port} for each in share.ports]
    return {"kind": "Service", "metadata": {"namespace": share.cluster, "name": share.name}, "spec": {"ports": ports}}


def endpoint_slice(share: Share) -> Object:
    """Return the EndpointSlice that points an imported Service to the node ports of the other cluster."""
    labels = {"kubernetes.io/service-name": share.name, _SLICE_MANAGER: OWNER}
    return {
        "kind": "EndpointSlice",
        "metadata": {"namespace": share.cluster, "name": f"{share.name}-kairos", "labels": labels},
        "addressType": "IPv4",
        "ports": [{"name": each.name, "protocol": each.protocol, "port": each.node_port} for each in share.ports],
        "endpoints": [{"addresses": [address], "conditions": {"ready": True}} for address in share.addresses],
    }
