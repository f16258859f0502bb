"""Minimal definitions of the Gateway API's kinds, for a real cluster in the lab.

They validate nothing, and keep all fields. They do set the defaults of Gateways and HTTPRoutes, on which controllers
rely. Source: gateway-api.sigs.k8s.io, reference/spec (version 1.5).
"""

from __future__ import annotations

from typing import Any

from kairos_testing.kubernetes.kubectl import Kubectl, eventually

GROUP = "gateway.networking.k8s.io"

_Schema = dict[str, Any]


async def install_gateway_api(kubectl: Kubectl, gateway_class: str, controller: str) -> None:
    """Define the kinds, and create a GatewayClass for a controller. Raises LabError."""
    await kubectl.apply(
        _definition("GatewayClass", "gatewayclasses", _object(), scope="Cluster"),
        _definition("Gateway", "gateways", _gateway()),
        _definition("HTTPRoute", "httproutes", _http_route()),
        _definition("GRPCRoute", "grpcroutes", _object()),
        _definition("TLSRoute", "tlsroutes", _object()),
        _definition("ReferenceGrant", "referencegrants", _object()),
        _definition("BackendTLSPolicy", "backendtlspolicies", _object()),
    )
    item = {
        "apiVersion": f"{GROUP}/v1",
        "kind": "GatewayClass",
        "metadata": {"name": gateway_class},
        "spec": {"controllerName": controller},
    }
    await eventually(lambda: kubectl.apply(item), 60)  # the API server needs a moment to serve a new kind


def _definition(kind: str, plural: str, spec: _Schema, scope: str = "Namespaced") -> dict[str, Any]:
    version = {
        "served": True,
        "schema": {"openAPIV3Schema": _object(spec=spec, status=_object())},
        "subresources": {"status": {}},
    }
    versions = [{"name": "v1", "storage": True, **version}, {"name": "v1beta1", "storage": False, **version}]
    # The API server refuses a definition in a group below k8s.io that lacks this annotation.
    annotations = {"api-approved.kubernetes.io": "unapproved, for tests only"}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{GROUP}", "annotations": annotations},
        "spec": {"group": GROUP, "names": {"kind": kind, "plural": plural}, "scope": scope, "versions": versions},
    }


def _gateway() -> _Schema:
    namespaces: _Schema = _object(**{"from": _text("Same")}) | {"default": {}}
    listener = _object(
        allowedRoutes=_object(namespaces=namespaces) | {"default": {}},
        tls=_object(mode=_text("Terminate"), certificateRefs=_list(_reference("", "Secret"))),
    )
    return _object(listeners=_list(listener))


def _http_route() -> _Schema:
    path: _Schema = _object(type=_text("PathPrefix"), value=_text("/")) | {"default": {}}
    backend = _reference("", "Service", weight={"type": "integer", "default": 1})
    rule = _object(matches=_list(_object(path=path)) | {"default": [{}]}, backendRefs=_list(backend))
    return _object(parentRefs=_list(_reference(GROUP, "Gateway")), rules=_list(rule) | {"default": [{}]})


def _reference(group: str, kind: str, **properties: _Schema) -> _Schema:
    return _object(group=_text(group), kind=_text(kind), **properties)


def _object(**properties: _Schema) -> _Schema:
    return {"type": "object", "properties": properties, "x-kubernetes-preserve-unknown-fields": True}


def _list(item: _Schema) -> _Schema:
    return {"type": "array", "items": item}


def _text(default: str) -> _Schema:
    return {"type": "string", "default": default}
