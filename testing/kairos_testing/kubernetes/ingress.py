"""An ingress controller for a real cluster in the lab, and a web application behind it.

Traefik runs as in k3s: a Deployment of one pod behind a LoadBalancer Service, whose addresses it copies into the status
of each Ingress. Each node's ports 80 and 443 are forwarded to that Service, as by k3s' ServiceLB.
Source: Traefik's Helm chart 41; k3s, manifests/traefik.yaml.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from kairos_testing.kubernetes.conda import fetch_package
from kairos_testing.kubernetes.gateway_api import install_gateway_api
from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.kubernetes.service_lb import forwarding_pod, has_service_lb
from kairos_testing.volumes import claim_object

TRAEFIK = "3.7.1"

_NAMESPACE = "kube-system"
_HELM = "helm.cattle.io"
_METADATA = {"name": "traefik", "namespace": _NAMESPACE}
_LABELS = {"app.kubernetes.io/name": "traefik", "app.kubernetes.io/instance": f"traefik-{_NAMESPACE}"}
_ON_MASTERS_TOO = [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists"}]

_ENTRY_POINTS = {"metrics": 9100, "traefik": 8080, "web": 8000, "websecure": 8443}
_SERVICE_PORTS = {"web": 80, "websecure": 443}

_ARGUMENTS = (
    *(f"--entryPoints.{name}.address=:{port}/tcp" for name, port in _ENTRY_POINTS.items()),
    "--entryPoints.websecure.http.tls=true",
    "--api.dashboard=true",
    "--ping=true",
    "--metrics.prometheus=true",
    "--metrics.prometheus.entrypoint=metrics",
    "--providers.kubernetesingress",
    "--providers.kubernetesingress.allowEmptyServices=true",
    f"--providers.kubernetesingress.ingressendpoint.publishedservice={_NAMESPACE}/traefik",
    "--log.level=INFO",
    "--global.checknewversion=false",  # tests contact no public host
)
"""The chart's arguments, without the provider for Traefik's own kinds: their definitions come only with the chart."""

_GATEWAY_ARGUMENTS = (
    "--providers.kubernetesgateway",
    "--providers.kubernetesgateway.statusaddress.service.name=traefik",
    f"--providers.kubernetesgateway.statusaddress.service.namespace={_NAMESPACE}",
)


async def install_traefik(kubectl: Kubectl, *, gateway_api: bool = False) -> None:
    """Run Traefik, without waiting for it. It is downloaded once. Raises LabError.

    `gateway_api` adds the Gateway API and the GatewayClass `traefik`. A Gateway's listeners must have the ports of
    Traefik's pod: 8000 for HTTP, and 8443 for HTTPS.

    Inside `service_lb`, that serves Traefik's Service. Otherwise a DaemonSet has the host ports, and Kairos assigns the
    addresses.
    """
    prefix = await asyncio.to_thread(fetch_package, "traefik", TRAEFIK)
    arguments = list(_ARGUMENTS)
    if gateway_api:
        await install_gateway_api(kubectl, "traefik", "traefik.io/gateway-controller")
        arguments += _GATEWAY_ARGUMENTS
    deployment = _deployment(prefix / "bin/traefik", arguments)
    kinds = map(_helm_definition, ("HelmChart", "HelmChartConfig"))
    await kubectl.apply(*kinds, *_account(), _ingress_class(), deployment, _service())
    if not await has_service_lb(kubectl):
        service = await kubectl.get("service", "traefik", f"--namespace={_NAMESPACE}")
        await kubectl.apply(_host_ports(service))
    chart = {"apiVersion": f"{_HELM}/v1", "kind": "HelmChart", "metadata": _METADATA, "spec": {"chart": "traefik"}}
    await eventually(lambda: kubectl.apply(chart), 60)  # the API server needs a moment to serve a new kind


async def until_traefik_runs(kubectl: Kubectl, timeout: float = 300.0) -> None:
    """Wait until Traefik's pod is ready. Raises LabError."""
    await kubectl.run("rollout", "status", f"--namespace={_NAMESPACE}", "deployment/traefik", timeout=timeout)


def ingress_object(name: str, host: str, **spec: Any) -> dict[str, Any]:
    """Return an Ingress in the namespace `default`, for port 80 of the Service of the same name."""
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"rules": [{"host": host, "http": {"paths": [path]}}], **spec},
    }


def application_objects(name: str, image: str) -> list[dict[str, Any]]:
    """Return a Deployment, its claim for /data, a Service, and an Ingress for NAME.kairos.

    The image must serve HTTP on port 8080, as `kairos_testing.images.web_application` does.
    """
    metadata = {"name": name, "namespace": "default"}
    container = {"name": name, "image": image, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
    service = {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}
    return [
        _workload("Deployment", metadata, {"app": name}, {"containers": [container], "volumes": volumes}),
        claim_object(name),
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        ingress_object(name, f"{name}.kairos"),
    ]


def _helm_definition(kind: str) -> dict[str, Any]:
    """Return a kind of k3s' Helm controller. Its objects show who has installed Traefik; nothing acts on them here."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.{_HELM}"},
        "spec": {
            "group": _HELM,
            "names": {"kind": kind, "plural": plural},
            "scope": "Namespaced",
            "versions": versions,
        },
    }


def _account() -> list[dict[str, Any]]:
    binding = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": "traefik"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", **_METADATA}],
    }
    return [{"apiVersion": "v1", "kind": "ServiceAccount", "metadata": _METADATA}, binding]


def _ingress_class() -> dict[str, Any]:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": {"name": "traefik", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
        "spec": {"controller": "traefik.io/ingress-controller"},
    }


def _deployment(program: Path, arguments: list[str]) -> dict[str, Any]:
    container = {
        "name": "traefik",
        "image": BUSYBOX,
        "imagePullPolicy": "Never",
        "command": ["/traefik"],
        "args": arguments,
        "ports": [{"name": name, "containerPort": port} for name, port in _ENTRY_POINTS.items()],
        # The chart's probe fails after 2 s, which a busy host would exceed.
        "readinessProbe": {"httpGet": {"path": "/ping", "port": "traefik"}, "periodSeconds": 2, "timeoutSeconds": 20},
        "resources": {"requests": {"cpu": "100m"}},  # without a request, a pod gets almost no time on a busy master
        "volumeMounts": [{"name": "program", "mountPath": "/traefik", "readOnly": True}],
    }
    pod = {
        "containers": [container],
        "serviceAccountName": "traefik",
        "securityContext": {"runAsUser": 65532, "runAsGroup": 65532},
        "priorityClassName": "system-cluster-critical",
        "tolerations": _ON_MASTERS_TOO,
        "volumes": [{"name": "program", "hostPath": {"path": str(program)}}],
    }
    return _workload("Deployment", {**_METADATA, "labels": _LABELS}, _LABELS, pod)


def _service() -> dict[str, Any]:
    ports = [{"name": name, "port": port, "targetPort": name} for name, port in _SERVICE_PORTS.items()]
    spec = {"type": "LoadBalancer", "selector": _LABELS, "ports": ports}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {**_METADATA, "labels": _LABELS}, "spec": spec}


def _host_ports(service: dict[str, Any]) -> dict[str, Any]:
    """Return the DaemonSet that has the host ports. Its pods are ready once Traefik answers through them.

    It lacks the prefix `svclb-` of k3s' DaemonSet, because it assigns no addresses: Kairos must do that.
    """
    pod = forwarding_pod(service)
    pod["containers"][0]["readinessProbe"] = {"tcpSocket": {"port": 80}, "periodSeconds": 2}
    return _workload("DaemonSet", _METADATA, {"app": "traefik-host-ports"}, pod)


def _workload(kind: str, metadata: dict[str, Any], labels: dict[str, str], pod: dict[str, Any]) -> dict[str, Any]:
    template = {"metadata": {"labels": labels}, "spec": {**pod, "terminationGracePeriodSeconds": 1}}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec}
