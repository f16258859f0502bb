"""The Kubernetes objects of a test. Its pods meet the Pod Security Standard "restricted". No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from kairos_core.kubernetes.objects import MANAGED_BY
from kairos_sdk.kubernetes.client import Object
from kairos_sdk.kubernetes.probes import server_container

OWNER = "kairos-cluster-test"

LIFETIME = "kairos.io/lifetime-seconds"
"""The annotation of a namespace with `Options.lifetime`."""

WEB = "web"
STORAGE = "storage"
PORT = 8080

_NOBODY = 65534
_DAY = 86400


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The command's options. `timeout` is the seconds for one step."""

    image: str
    timeout: float

    @property
    def lifetime(self) -> int:
        """Seconds after which a test counts as killed: its pods stop, and another test may delete its namespace."""
        return int(min(4 * self.timeout + 420, _DAY))


def namespace(name: str, options: Options) -> Object:
    """Return the namespace, which rejects any pod with privileges."""
    labels = {MANAGED_BY: OWNER, "pod-security.kubernetes.io/enforce": "restricted"}
    metadata = {"name": name, "labels": labels, "annotations": {LIFETIME: str(options.lifetime)}}
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}


def account() -> Object:
    """Return the default ServiceAccount. Kubernetes creates it a moment too late for the first pod."""
    return {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}


def web_pod(name: str, node: str, options: Options) -> Object:
    """Return the pod that serves and probes on a node, even if that is cordoned or tainted."""
    container = server_container(options.image, PORT)
    return _pod(name, container, {"emptyDir": {}}, options, nodeName=node)


def service() -> Object:
    """Return a Service for the pods of all nodes."""
    spec = {"selector": {"app": WEB}, "ports": [{"port": PORT}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": WEB}, "spec": spec}


def ingress(host: str, class_name: str | None) -> Object:
    """Return an Ingress for the Service."""
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": WEB, "port": {"number": PORT}}}}
    spec = {"ingressClassName": class_name, "rules": [{"host": host, "http": {"paths": [path]}}]}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": WEB}, "spec": spec}


def claim() -> Object:
    """Return a claim of the default class, which is never backed up. Some provisioners refuse a smaller one."""
    metadata = {"name": STORAGE, "annotations": {"kairos.io/backup": "no"}}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}


def storage_pod(nodes: Sequence[str], options: Options) -> Object:
    """Return a pod that writes to the claim, and ends. The scheduler must place it, or no volume would be created."""
    script = "echo written >/www/file && grep -q written /www/file"
    container = {"name": STORAGE, "image": options.image, "command": ["sh", "-c", script]}
    terms = [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]} for node in nodes]
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    return _pod(STORAGE, container, {"persistentVolumeClaim": {"claimName": STORAGE}}, options, affinity=affinity)


def _pod(name: str, container: Object, volume: Object, options: Options, **placement: Any) -> Object:
    container = {
        **container,
        "imagePullPolicy": "IfNotPresent",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        # Without a request, a pod gets almost no time on a busy node.
        "resources": {"requests": {"cpu": "50m", "memory": "16Mi"}, "limits": {"memory": "64Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "readOnlyRootFilesystem": True,
        },
        "volumeMounts": [{"name": "www", "mountPath": "/www"}],
    }
    spec = {
        **placement,
        "containers": [container],
        "volumes": [{"name": "www", **volume}],
        "tolerations": [{"operator": "Exists"}],
        "restartPolicy": "Never",
        "activeDeadlineSeconds": options.lifetime,
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": False,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _NOBODY,
            "runAsGroup": _NOBODY,
            "fsGroup": _NOBODY,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    metadata = {"name": name, "labels": {"app": container["name"], MANAGED_BY: OWNER}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
