"""Generates the objects that run `kairos forward` or `kairos expose` in a cluster that has a different token."""

from __future__ import annotations

import hashlib
import re
import secrets
from dataclasses import dataclass
from typing import Any

from kairos_app.builtin.forward.key_file import KEY_VARIABLE
from kairos_app.builtin.forward.remote import ServicePort
from kairos_core import Address, ConfigError
from kairos_sdk.engine.manifests import format_manifest

POD_PORT = 7400
"""The port on which the pod listens: above 1023, whatever the Service's port is."""

NOBODY = 65534

_KEY_FILE = "/etc/kairos/key"
_SERVICE_NAME = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")  # RFC 1035, as Kubernetes demands


def require_service_name(name: str) -> None:
    """Raise ConfigError unless Kubernetes accepts this name for a Service."""
    if not _SERVICE_NAME.fullmatch(name):
        raise ConfigError(
            f"{name!r} is not a valid Service name: use up to 63 lower-case letters, digits and hyphens, "
            "starting with a letter. Give another with --name"
        )


@dataclass(frozen=True, slots=True)
class _Pod:
    name: str
    image: str
    remote: Address | ServicePort

    def __post_init__(self) -> None:
        require_service_name(self.name)
        if not re.fullmatch(r"[!-~]+", self.image):
            raise ConfigError(
                "--manifest needs the name of a container image that contains kairos; no such image is published. "
                "Push a release's kairos-VERSION-image-ARCH.tar to your registry, and name it with --image"
            )

    def _objects(self, command: str, flags: list[str], config: str, key: bytes | None) -> list[dict[str, Any]]:
        """Return a Secret with the files of /etc/kairos, and a Deployment that runs the command.

        The Secret holds the key, so each new pod is the same member, and needs no approval after a secret rotation.
        """
        files = {"kairos.yaml": config, "key": (key or secrets.token_bytes(32)).hex()}
        name = f"kairos-{command}-{self.name}"
        labels = {f"kairos.io/{command}": self.name}
        remote = str(self.remote).replace("$", "$$")  # $(NAME) is expanded
        words = ["kairos", command, "--config=/etc/kairos/kairos.yaml", *flags, "--", remote]
        # Kubernetes replaces a pod when its template changes, and not when its Secret does.
        annotations = {"kairos.io/config": hashlib.sha256("".join(files.values()).encode()).hexdigest()[:16]}
        pod = _restricted_pod(self.image, words, name)
        template = {"metadata": {"labels": {**labels}, "annotations": annotations}, "spec": pod}
        strategy = {"type": "Recreate"}  # two pods must not use one key at the same time
        deployment = {"selector": {"matchLabels": {**labels}}, "template": template, "strategy": strategy}
        own = {"name": name, "labels": labels}
        return [
            {"apiVersion": "v1", "kind": "Secret", "metadata": own, "stringData": files},
            {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": own, "spec": deployment},
        ]


@dataclass(frozen=True, slots=True)
class ForwardingPod(_Pod):
    """The settings of a pod that runs `kairos forward`, and of its Service. Invalid values raise ConfigError."""

    port: int

    def manifest(self, config: str, key: bytes | None = None) -> str:
        """Return the Secret, Deployment and Service as YAML. The Secret holds `config`, which contains the token."""
        # /dev/shm belongs to the pod, so a restarted container keeps its state.
        flags = ["--state=/dev/shm", f"--listen=0.0.0.0:{POD_PORT}"]
        labels = {"kairos.io/forward": self.name}
        spec = {"selector": {**labels}, "ports": [{"port": self.port, "targetPort": POD_PORT}]}
        metadata = {"name": self.name, "labels": labels}
        service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
        secret, deployment = self._objects("forward", flags, config, key)
        [container] = deployment["spec"]["template"]["spec"]["containers"]
        container["env"] = [{"name": KEY_VARIABLE, "value": _KEY_FILE}]
        return format_manifest([secret, deployment, service])


class ExposingPod(_Pod):
    """The settings of a pod that runs `kairos expose`. Invalid values raise ConfigError."""

    def manifest(self, config: str, key: bytes | None = None) -> str:
        """Return the Secret and Deployment as YAML. The Secret holds `config`, which contains the token."""
        return format_manifest(self._objects("expose", [f"--name={self.name}", f"--key={_KEY_FILE}"], config, key))


def _restricted_pod(image: str, command: list[str], secret: str) -> dict[str, Any]:
    """Return a pod's specification that meets the Pod Security Standard `restricted`."""
    container = {
        "name": command[1],
        "image": image,
        "command": command,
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
        "volumes": [{"name": "config", "secret": {"secretName": secret, "defaultMode": 0o440}}],
    }
