"""Generates the Secret, Deployment and Service that run `kairos forward` in a cluster that has a different token."""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import Any

from kairos_core import Address, ConfigError
from kairos_sdk.engine.manifests import format_manifest

POD_PORT = 7400
"""The port on which the pod listens: above 1023, whatever the Service's port is."""

NOBODY = 65534

_SERVICE_NAME = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")  # RFC 1035, as Kubernetes demands


@dataclass(frozen=True, slots=True)
class ForwardingPod:
    """The settings of a pod that runs `kairos forward`, and of its Service. Invalid values raise ConfigError."""

    name: str
    image: str
    remote: Address
    port: int

    def __post_init__(self) -> None:
        if not _SERVICE_NAME.fullmatch(self.name):
            raise ConfigError(
                f"{self.name!r} is not a valid Service name: use up to 63 lower-case letters, digits and hyphens, "
                "starting with a letter. Give another with --name"
            )
        if not re.fullmatch(r"[!-~]+", self.image):
            raise ConfigError(
                "--manifest needs the name of a container image that contains kairos; no such image is published. "
                "Build one from deploy/Containerfile, and name it with --image"
            )

    def manifest(self, config: str) -> str:
        """Return the Secret, Deployment and Service as YAML. The Secret holds `config`, which contains the token."""
        labels = {"kairos.io/forward": self.name}
        # Kubernetes replaces a pod when its template changes, and not when its Secret does.
        annotations = {"kairos.io/config": hashlib.sha256(config.encode()).hexdigest()[:16]}
        template = {"metadata": {"labels": {**labels}, "annotations": annotations}, "spec": self._pod()}
        deployment = {"selector": {"matchLabels": {**labels}}, "template": template}
        service = {"selector": {**labels}, "ports": [{"port": self.port, "targetPort": POD_PORT}]}
        own, public = {"name": self._own_name, "labels": labels}, {"name": self.name, "labels": labels}
        objects = [
            {"apiVersion": "v1", "kind": "Secret", "metadata": own, "stringData": {"kairos.yaml": config}},
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": own, "spec": deployment},
            {"apiVersion": "v1", "kind": "Service", "metadata": public, "spec": service},
        ]
        return format_manifest(objects)

    @property
    def _own_name(self) -> str:
        return f"kairos-forward-{self.name}"

    def _pod(self) -> dict[str, Any]:
        """Return a pod's specification that meets the Pod Security Standard `restricted`."""
        # /dev/shm belongs to the pod, so a restarted container is the same member.
        flags = ["--config=/etc/kairos/kairos.yaml", "--state=/dev/shm", f"--listen=0.0.0.0:{POD_PORT}"]
        container = {
            "name": "forward",
            "image": self.image,
            "command": ["kairos", "forward", *flags, "--", str(self.remote).replace("$", "$$")],  # $(NAME) is expanded
            "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
            "volumeMounts": [{"name": "config", "mountPath": "/etc/kairos", "readOnly": True}],
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            },
        }
        user = dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), NOBODY)
        return {
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "securityContext": {"runAsNonRoot": True, **user, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [container],
            "volumes": [{"name": "config", "secret": {"secretName": self._own_name, "defaultMode": 0o440}}],
        }
